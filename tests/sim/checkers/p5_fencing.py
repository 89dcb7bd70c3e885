"""P5: a store that rejects stale tokens never accepts a write from an older holder after a newer one."""

from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry
from lessor.fencing import StaleToken, gate

from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient
    from ..history import Op
    from ..world import World


class Fencing(Checker):
    """Simulates a fenced store. The newest holder writes first, followed by all stale ones."""

    guarantee = "P5"
    full_model = False

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.tokens: dict[str, int] = {}  # the newest that the store has seen, by name
        self.positions: dict[tuple[str, int], int] = {}  # of each grant in the log, by holder and claim
        self.written: dict[str, int] = {}  # by name: the position of the newest grant that has written

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Record the order of the grants."""
        for event in outcome.events if slot > self.world.replacement.replays_upto else ():
            if event.kind == "granted":
                self.positions[event.holder, event.claim] = len(self.positions) + 1

    def call_ended(self, op: "Op") -> None:
        """When a name is granted, its holder writes, and then every other client that considers itself holder."""
        if op.kind != "acquire" or not isinstance(op.result, LeaseRecord):
            return
        name = "/".join(op.result.path)
        holds = [
            (client, record)
            for client in self.world.clients
            for record in client.protocol.leases.values()
            if "/".join(record.path) == name and client.considers_held(record)
        ]
        for client, record in sorted(holds, key=lambda held: held[1] is not op.result):
            self._write(client, record, name)

    def _write(self, client: "SimClient", record: LeaseRecord, name: str) -> None:
        position = self.positions.get((record.holder, record.claim))
        if position is None:
            return  # it was granted by a replaced cluster
        newest = self.written.get(name, 0)
        try:
            gate.reject_if_stale(name, record.token, self.tokens.get(name, 0))
            self.tokens[name] = record.token
        except StaleToken as stale:
            if position >= newest:
                raise self.fail(f"client {client.number}, the newest holder of {name!r}, is refused: {stale}") from None
            self.world.mark("an older holder kept out by its token")
            return
        if position < newest:
            raise self.fail(f"client {client.number} writes to {name!r} with token {record.token} after a newer holder")
        self.written[name] = position
