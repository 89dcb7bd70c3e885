"""P3: two conflicting claims are never held together, neither in the log nor by the clients' own deadlines."""

from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry

from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient
    from ..history import Op
    from ..ledger import ClaimStory


class Exclusion(Checker):
    """While a program may consider a lease held, its grant exists in the log, and no other for that name does."""

    promise = "P3"
    wide = False

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """By its own clock, the previous holder must have stopped before anybody else is granted the name."""
        ledger = self.world.ledger
        for event in outcome.events:
            if event.kind != "granted":
                continue
            name = "/".join(event.path)
            live = ledger.live.get(name, {})
            if len(live) > 1:
                raise self.fail(f"{name!r} is granted to tokens {sorted(live)} at once")
            for client in self.world.clients:
                for record in client.protocol.leases.values():
                    if not _is_of(record, ledger.grants[event.token]) and "/".join(record.path) == name:
                        self._must_not_believe(client, record, event.token)

    def _must_not_believe(self, client: "SimClient", record: LeaseRecord, token: int) -> None:
        excused = self._excused(client, record, self.world.ledger.grants.get(record.token))
        if not client.believes(record) or (excused and not self.world.replacement.waits_for_former_leases):
            return
        left_ms = client.protocol.safe_until_ms(record) - client.clock.exactly_ms(self.world.now_us)
        raise self.fail(
            f"{'/'.join(record.path)!r} is granted as token {token} while client {client.number} "
            f"still holds token {record.token} for {left_ms:.3f} ms"
        )

    def _excused(self, client: "SimClient", record: LeaseRecord, story: "ClaimStory | None") -> bool:
        """Return whether a client may still consider an ended lease held."""
        if story is not None and story.ending == "expired" and self.world.clocks_slewed:
            self.world.mark("a lease believed in too long by a slewed clock")
            return True
        # another client with the token has released it
        released = story is not None and story.ending == "released" and story.token in self.released_by_others
        return released or self.world.replacement.excuses(client, record)

    @property
    def released_by_others(self) -> dict[int, None]:
        """The tokens released by a program that did not hold them."""
        return self.world.released_by_others

    def client_turn(self, client: "SimClient") -> None:
        """After each turn of a client's engine, all its held leases must exist."""
        for record in client.protocol.leases.values():
            self._must_live(client, record)

    def ended(self, op: "Op") -> None:
        """A lease returned to a program exists or has already ended."""
        if op.kind == "acquire" and isinstance(op.result, LeaseRecord):
            client = next(client for client in self.world.clients if client.number == op.client)
            self._must_live(client, op.result)

    def _must_live(self, client: "SimClient", record: LeaseRecord) -> None:
        story = self.world.ledger.grants.get(record.token)
        if story is not None and not _is_of(record, story):
            story = None  # it was granted by another cluster
        if story is not None and story.ended_us is None:
            return
        if client.believes(record) and not self._excused(client, record, story):
            ended = "was never granted" if story is None else f"has ended ({story.ending})"
            raise self.fail(f"client {client.number} holds token {record.token}, which {ended}")


def _is_of(record: LeaseRecord, story: "ClaimStory") -> bool:
    """Return whether a lease is this grant; the token alone does not identify it after a cluster was replaced."""
    return (record.token, record.holder) == (story.token, story.holder)
