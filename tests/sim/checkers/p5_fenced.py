"""P5: a guard that refuses tokens below the newest accepts nothing from an older holder after a newer one."""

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


class Fenced(Checker):
    """Makes holders write to a store that follows the rule of all guards: the newest first, then the other ones."""

    promise = "P5"
    wide = False

    def __init__(self, world: "World") -> None:
        """Start with an empty store."""
        super().__init__(world)
        self.tokens: dict[str, int] = {}  # the newest that the store has seen, by name
        self.places: dict[tuple[str, int], int] = {}  # of each grant in the log, by holder and claim
        self.written: dict[str, int] = {}  # by name: the position of the newest grant that has written

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Record the order of the grants."""
        for event in outcome.events:
            if event.kind == "granted":
                self.places[event.holder, event.claim] = len(self.places) + 1

    def ended(self, op: "Op") -> None:
        """When a name is granted, its holder writes, and then every other client that considers itself holder."""
        if op.kind != "acquire" or not isinstance(op.result, LeaseRecord):
            return
        name = "/".join(op.result.path)
        holds = [
            (client, record)
            for client in self.world.clients
            for record in client.protocol.leases.values()
            if "/".join(record.path) == name and client.believes(record)
        ]
        for client, record in sorted(holds, key=lambda held: held[1] is not op.result):
            self._write(client, record, name)

    def _write(self, client: "SimClient", record: LeaseRecord, name: str) -> None:
        place = self.places.get((record.holder, record.claim))
        if place is None:
            return  # it was granted by a replaced cluster
        newest = self.written.get(name, 0)
        try:
            if gate.is_newer(name, record.token, self.tokens.get(name, 0)):
                self.tokens[name] = record.token
        except StaleToken as stale:
            if place >= newest:
                raise self.fail(f"client {client.number}, the newest holder of {name!r}, is refused: {stale}") from None
            self.world.mark("an older holder kept out by its token")
            return
        if place < newest:
            raise self.fail(f"client {client.number} writes to {name!r} with token {record.token} after a newer holder")
        self.written[name] = place
