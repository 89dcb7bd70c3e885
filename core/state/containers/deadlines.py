"""A min-heap of deadlines on the lease clock, with lazy deletion of stale entries.

The lease clock is the cluster's replicated clock, which stops while there is no leader. A lock delay is the period for
which a lost lease's paths stay blocked; a tombstone is the record of that lease.
"""

import heapq
from collections.abc import Callable

from ... import limits

LEASE_ENDS, LOCK_DELAY_ENDS, WAIT_ENDS, SESSION_ENDS = range(4)
"""Deadline kinds, in the order in which they fire within one millisecond. Leases and lock delays end before wait
timeouts, so that a waiter still gets its turn. Marks end before all of them, and are scheduled in `mark_usage`."""

Deadline = tuple[int, int, int]
"""The time, the kind, and the number of the claim, session or tombstone."""


class Deadlines:
    """The earliest entry is always at the top of `heap`. While it is being pruned, later ones may be in `unpruned`."""

    def __init__(self) -> None:
        self.heap: list[Deadline] = []
        self.unpruned: list[Deadline] = []  # a heap too
        self._kept: list[dict[int, None]] = []  # by kind: the numbers for which this pruning has kept an entry
        self._size_after_step = 0

    def __len__(self) -> int:
        """Return the number of entries, including stale ones."""
        return len(self.heap) + len(self.unpruned)

    def add(self, at_ms: int, kind: int, number: int) -> None:
        heapq.heappush(self.heap, (at_ms, kind, number))

    def pop(self) -> Deadline:
        """Remove and return the earliest entry."""
        return heapq.heapreplace(self.heap, heapq.heappop(self.unpruned)) if self.unpruned else heapq.heappop(self.heap)

    def next_ms(self, is_stale: Callable[[Deadline], bool]) -> int:
        """Return the time of the next deadline that is not stale, or 0 if there is none."""
        heap = self.heap
        while heap and is_stale(heap[0]):
            if self.unpruned:
                self.pop()
            else:
                heapq.heappop(heap)  # every release passes here, so save the call
        return heap[0][0] if heap else 0

    def prune(self, is_stale: Callable[[Deadline], bool]) -> None:
        """Take one step in removing the stale entries, and all but the earliest entry for each kind and number.

        Pruning a large heap at once would stall the node (P10). A step checks more entries than were added since the
        last one, so it keeps up with any load.
        """
        if not self.unpruned:
            self.heap, self.unpruned, self._size_after_step = [], self.heap, 0
            self._kept = [{} for _ in range(SESSION_ENDS + 1)]
        added = max(0, len(self.heap) - self._size_after_step)
        for _ in range(min(len(self.unpruned), 2 * (limits.STALE_ENTRIES_MIN + added))):
            _, kind, number = deadline = heapq.heappop(self.unpruned)
            if number not in self._kept[kind] and not is_stale(deadline):
                self._kept[kind][number] = None
                heapq.heappush(self.heap, deadline)
        if self.unpruned:
            heapq.heappush(self.heap, heapq.heappop(self.unpruned))  # it may be the earliest
        else:
            self._kept = []
        self._size_after_step = len(self.heap)
