"""The leases that only wait to expire. A process may have very many, so ticks skip each until its deadline (P8)."""

import heapq
from collections.abc import Mapping

from ..clock import Anchor
from ..states import LeaseState
from .records import LeaseRecord


def can_rest(lease: LeaseRecord) -> bool:
    """Return whether expiry is the lease's only timer."""
    has_other_deadline = (
        lease.hold_until_ms or lease.hold_limit_ms or not lease.ttl_ms or lease.has_keeper(is_node=False)
    )
    return lease.state is LeaseState.HELD and not (has_other_deadline or lease.is_kept_alive or lease.in_doubt)


class RestingLeases:
    """A heap by the lease clock, so its order still holds when the anchor moves. An entry may be early or stale."""

    def __init__(self, held: Mapping[int, LeaseRecord]) -> None:
        self._held = held
        self._heap: list[tuple[int, int]] = []  # expiry times and tokens

    def add(self, lease: LeaseRecord) -> None:
        if len(self._heap) > 2 * len(self._held):
            self._heap = sorted([(other.expires_at_ms, token) for token, other in self._held.items()])
        heapq.heappush(self._heap, (lease.expires_at_ms, lease.token))

    def next_due_ms(self, anchor: Anchor) -> int | None:
        """Return the earliest deadline on the client's clock."""
        while self._heap and self._heap[0][1] not in self._held:
            heapq.heappop(self._heap)
        return anchor.safe_until_ms(self._heap[0][0]) if self._heap else None

    def take_due(self, anchor: Anchor, now_ms: int) -> list[LeaseRecord]:
        leases = []
        while (due_ms := self.next_due_ms(anchor)) is not None and due_ms <= now_ms:
            leases.append(self._held[heapq.heappop(self._heap)[1]])
        return leases
