"""P3: two conflicting claims are never held together, neither in the log nor by the clients' own deadlines."""

from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry

from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient
    from ..history import Op
    from ..ledger import ClaimHistory


class Exclusion(Checker):
    """As long as a client may consider a lease held, it must be the only live grant of that name in the log."""

    guarantee = "P3"
    full_model = False

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """The previous holder's local deadline must have passed before the name is granted again."""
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
                    if not _is_same_grant(record, ledger.grants[event.token]) and "/".join(record.path) == name:
                        self._check_not_held(client, record, event.token)

    def _check_not_held(self, client: "SimClient", record: LeaseRecord, token: int) -> None:
        exempt = self._is_exempt(client, record, self.world.ledger.grants.get(record.token))
        if not client.considers_held(record) or (exempt and not self.world.replacement.waits_for_former_leases):
            return
        left_ms = client.protocol.safe_until_ms(record) - client.clock.exact_ms(self.world.now_us)
        raise self.fail(
            f"{'/'.join(record.path)!r} is granted as token {token} while client {client.number} "
            f"still holds token {record.token} for {left_ms:.3f} ms"
        )

    def _is_exempt(self, client: "SimClient", record: LeaseRecord, grant: "ClaimHistory | None") -> bool:
        """Return whether a client may still consider an ended lease held."""
        if grant is not None and grant.ending == "expired" and self.world.clocks_slewed:
            self.world.mark("a lease believed in too long by a slewed clock")
            return True
        # another client with the token has released it
        released = grant is not None and grant.ending == "released" and grant.token in self.released_by_others
        return released or self.world.replacement.is_exempt(client, record)

    @property
    def released_by_others(self) -> dict[int, None]:
        """The tokens released by an application that did not hold them."""
        return self.world.released_by_others

    def client_turn(self, client: "SimClient") -> None:
        """After each turn of a client's engine, all its held leases must exist."""
        for record in client.protocol.leases.values():
            self._check_grant_exists(client, record)

    def call_ended(self, op: "Op") -> None:
        """A lease returned to an application must exist, unless the client knows that it has ended."""
        if op.kind == "acquire" and isinstance(op.result, LeaseRecord):
            client = next(client for client in self.world.clients if client.number == op.client)
            self._check_grant_exists(client, op.result)

    def _check_grant_exists(self, client: "SimClient", record: LeaseRecord) -> None:
        grant = self.world.ledger.grants.get(record.token)
        if grant is not None and not _is_same_grant(record, grant):
            grant = None  # it was granted by another cluster
        if grant is not None and grant.ended_us is None:
            return
        if client.considers_held(record) and not self._is_exempt(client, record, grant):
            ended = "was never granted" if grant is None else f"has ended ({grant.ending})"
            raise self.fail(f"client {client.number} holds token {record.token}, which {ended}")


def _is_same_grant(record: LeaseRecord, grant: "ClaimHistory") -> bool:
    """Return whether a lease is this grant; the token alone does not identify it after a cluster was replaced."""
    return (record.token, record.holder) == (grant.token, grant.holder)
