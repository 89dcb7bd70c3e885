"""The waiting claims of absent sessions, and the head of a queue without them.

Such claims stay in their queues, because moving them would make the next waiter's delay depend on their number. All of
this follows from the sessions' records. The shortlists differ between replicas, but never change a result (P1).
"""

import heapq
from collections.abc import Collection, Iterable
from itertools import chain, filterfalse, islice, takewhile
from typing import Any, Final

from ..wire.codec import INT_MAX
from .sorted_queue import ClaimQueue, Shortlist

SHORT_QUEUE: Final = 32
"""Searching this many waiters from the start costs about as much as updating a shortlist."""

CHANGES_MAX: Final = 4096
"""After a change to more claims than this, it is cheaper to rebuild a shortlist than to update it."""


class PassedOver:
    def __init__(self) -> None:
        self.claims: dict[int, None] = {}
        self.sessions: dict[int, None] = {}
        self._generation = 0
        self._rejoined: list[int] = []  # the claims that the shortlists of this generation may lack

    def add(self, session: int, claims: Collection[int]) -> None:
        self.sessions[session] = None
        self.claims |= dict.fromkeys(claims)
        if len(claims) > CHANGES_MAX:
            self._discard_shortlists()

    def remove(self, session: int, claims: Collection[int]) -> None:
        del self.sessions[session]
        for number in claims:
            del self.claims[number]
        self.on_rejoined(claims)

    def on_rejoined(self, claims: Collection[int]) -> None:
        """Record that these claims may now precede the head of a queue."""
        self._rejoined += claims
        if len(self._rejoined) > CHANGES_MAX:
            self._discard_shortlists()

    def head(self, queue: ClaimQueue[Any]) -> int:
        """Return the earliest claim of a queue that is not passed over, or `INT_MAX`."""
        first = next(iter(queue), INT_MAX)
        if first not in self.claims:
            return first
        if len(queue) <= SHORT_QUEUE:
            return next(filterfalse(self.claims.__contains__, queue), INT_MAX)
        heap = self._update_shortlist(queue)
        while heap and (heap[0] in self.claims or heap[0] not in queue):
            heapq.heappop(heap)
        return heap[0] if heap else INT_MAX

    def first(self, queue: ClaimQueue[Any], count: int) -> Iterable[int]:
        """Like `head`, for up to `count` claims."""
        if not self.claims or not any(map(self.claims.__contains__, islice(queue, count))):
            return islice(queue, count)
        heap = self._update_shortlist(queue)
        found: dict[int, None] = {}
        while heap and len(found) < count:
            if (number := heapq.heappop(heap)) in queue and number not in self.claims:
                found[number] = None
        for number in found:
            heapq.heappush(heap, number)
        return found

    def _update_shortlist(self, queue: ClaimQueue[Any]) -> list[int]:
        old = queue.shortlist
        if old is None or old.generation != self._generation or len(old.heap) > 2 * len(queue):
            heap = list(filterfalse(self.claims.__contains__, queue))  # a sorted list is a valid heap
        else:
            heap, appended = old.heap, takewhile(old.newest.__lt__, reversed(queue))
            for number in chain(appended, filter(queue.__contains__, self._rejoined[old.rejoined :])):
                heapq.heappush(heap, number)
        queue.shortlist = Shortlist(heap, next(reversed(queue)), self._generation, len(self._rejoined))
        return heap

    def _discard_shortlists(self) -> None:
        self._generation += 1
        self._rejoined = []
