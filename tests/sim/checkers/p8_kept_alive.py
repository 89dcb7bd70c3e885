"""A connected holder that renews automatically never expires."""

from typing import TYPE_CHECKING

from .base import Checker

if TYPE_CHECKING:
    from lessor.client.sansio.records import LeaseRecord

    from ..client import SimClient
    from ..world import World


class KeptAlive(Checker):
    """In the second half of a lease's TTL, its holder is always waiting for a renewal, or about to retry one.

    Only an unreachable service or a stalled process can then make it expire. Unlike a check of the expiry itself, this
    holds under any fault, and does not depend on the application keeping its lease for long enough.
    """

    guarantee = "renewal"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.idle_since_ms: dict[LeaseRecord, int] = {}

    def client_turn(self, client: "SimClient") -> None:
        protocol = client.protocol
        for lease in () if protocol.closed else protocol.leases.values():
            if not (lease.is_kept_alive and lease.ttl_ms) or lease.hold_until_ms or lease.progress_ms:
                continue
            until_ms, now_ms = protocol.safe_until_ms(lease), client.now_ms
            if lease.renewing or 0 < lease.hold_limit_ms <= lease.expires_at_ms or not client.is_lease_wanted(lease):
                self.idle_since_ms.pop(lease, None)
                continue
            idle_since_ms = self.idle_since_ms.setdefault(lease, now_ms)
            due_ms = min(until_ms - 1, max(until_ms - lease.ttl_ms // 2, idle_since_ms + lease.ttl_ms // 10))
            if (wake_ms := protocol.wake_at_ms() or 0) > max(due_ms, now_ms + 1):
                raise self.fail(
                    f"client {client.number} sleeps until {wake_ms} ms without renewing token {lease.token}, "
                    f"which has a TTL of {lease.ttl_ms} ms and ends at {until_ms} ms"
                )
