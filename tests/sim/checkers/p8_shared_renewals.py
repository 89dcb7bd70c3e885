"""P8 when leases share a renewal: each keeps its own deadline, and only those that their holder keeps are renewed."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import RenewMany
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import RenewedMany

from .base import Checker

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World


class SharedRenewals(Checker):
    """Compares the clients' leases with the log, whether or not a wrong deadline ever comes to matter."""

    guarantee = "P8"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.expiry_ms: dict[int, int] = {}  # the latest in the log, by token
        self.is_kept: dict[int, bool] = {}  # by token: whether any holder has wanted background renewals

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for event in outcome.events:
            if event.kind in ("granted", "renewed"):
                self.expiry_ms[event.token] = event.expires_at_ms
        for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=True):
            if isinstance(command.operation, RenewMany) and isinstance(result, RenewedMany):
                self.world.mark("leases renewed together")
                if result.skipped:
                    self.world.mark("a lease skipped by a shared renewal")
                unwanted = [token for token in command.operation.tokens if not self.is_kept.get(token, True)]
                if unwanted and not self.world.options.replaced:
                    raise self.fail(f"slot {slot} renews tokens {unwanted}, which no holder keeps alive")

    def client_turn(self, client: "SimClient") -> None:
        if self.world.options.replaced:
            return  # two clusters may issue the same token
        for token, lease in client.protocol.leases.items():
            self.is_kept[token] = self.is_kept.get(token, False) or lease.is_kept_alive
            if lease.ttl_ms and lease.expires_at_ms > (expiry_ms := self.expiry_ms.get(token, lease.expires_at_ms)):
                raise self.fail(
                    f"client {client.number} counts on token {token} until {lease.expires_at_ms} ms, "
                    f"but it expires at {expiry_ms} ms"
                )
