"""A min-heap of deadlines on the lease clock, with lazy deletion of stale entries.

The lease clock is the cluster's replicated clock, which stops while there is no leader. A lock delay is the period for
which a lost lease's paths stay blocked; a tombstone is the record of that lease.
"""

import heapq
from collections.abc import Callable, Iterator

MARK_ENDS, LEASE_ENDS, LOCK_DELAY_ENDS, WAIT_ENDS, SESSION_ENDS = range(-1, 4)
"""Deadline kinds, in the order in which they fire within one millisecond. Leases, lock delays and marks end
before wait timeouts, so that a waiter still gets its turn."""

Deadline = tuple[int, int, int]
"""The time, the kind, and the number of the claim, session or tombstone, or the token of the mark."""


class Deadlines:
    def __init__(self) -> None:
        self._heap: list[Deadline] = []

    def __len__(self) -> int:
        """Return the number of entries, including stale ones."""
        return len(self._heap)

    def add(self, at_ms: int, kind: int, number: int) -> None:
        heapq.heappush(self._heap, (at_ms, kind, number))

    def pop_due(self, clock_ms: int) -> Iterator[Deadline]:
        """Remove and yield the deadlines up to `clock_ms`, in order. The caller may add more while iterating."""
        while self._heap and self._heap[0][0] <= clock_ms:
            yield heapq.heappop(self._heap)

    def next_ms(self, is_stale: Callable[[Deadline], bool]) -> int:
        """Return the time of the next deadline that is not stale, or 0 if there is none."""
        while self._heap and is_stale(self._heap[0]):
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else 0

    def prune(self, is_stale: Callable[[Deadline], bool]) -> None:
        """Remove stale entries, and keep only the earliest entry for each kind and number."""
        earliest: dict[tuple[int, int], Deadline] = {}
        for deadline in sorted(self._heap):
            if not is_stale(deadline):
                earliest.setdefault(deadline[1:], deadline)
        self._heap = list(earliest.values())  # a sorted list is a valid heap
