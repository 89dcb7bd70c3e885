"""The waiting claims of absent clients, and the head of a queue without them.

Such claims stay in their queues, because moving them would make the next waiter's delay depend on their number. All of
this follows from the records of sessions, and of claims with an idempotency key, which have no session. The shortlists
differ between replicas, but never change a result (P1).
"""

from collections.abc import Collection, Iterable
from itertools import chain, filterfalse, islice, repeat, takewhile
from typing import Any, Final

from ...wire.codec import INT_MAX
from ..containers.sorted_queue import ClaimQueue, Shortlist
from ..containers.sorted_set import SortedSet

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
        shortlist = self._update_shortlist(queue)
        while (number := shortlist.first()) is not None and (number in self.claims or number not in queue):
            shortlist.discard(number)
        return INT_MAX if number is None else number

    def first(self, queue: ClaimQueue[Any], count: int) -> Iterable[int]:
        """Like `head`, for up to `count` claims."""
        if not self.claims or not any(map(self.claims.__contains__, islice(queue, count))):
            return islice(queue, count)
        shortlist = self._update_shortlist(queue)
        present = filter(queue.members().__contains__, filterfalse(self.claims.__contains__, shortlist))
        found = dict.fromkeys(islice(present, count))
        examined = takewhile(next(reversed(found)).__gt__, shortlist) if len(found) == count else shortlist
        for number in list(filterfalse(found.__contains__, examined)):
            shortlist.discard(number)
        return found

    def count_ahead(self, claim: int, queues: Iterable[ClaimQueue[Any]], count_max: int) -> int:
        """Return how many claims of these queues precede a claim and are not passed over, capped at `count_max`."""
        remaining = filter(None, queues)
        leading = list(islice(remaining, 2))
        if leading and not self.claims and (last := next(reversed(leading[0]))) <= claim:  # as when it has just joined
            count = len(leading[0]) - (last == claim)
            if len(leading) == 1 or count >= count_max:
                return min(count, count_max)
        nonempty = chain(leading, remaining)
        fronts = map(self.first, nonempty, repeat(count_max)) if self.claims else nonempty
        numbers = chain.from_iterable(map(takewhile, repeat(claim.__gt__), fronts))
        ahead: dict[int, None] = {}  # a claim can be in several queues
        while len(ahead) < count_max and (more := dict.fromkeys(islice(numbers, count_max))):
            ahead |= more
        return min(len(ahead), count_max)

    def _update_shortlist(self, queue: ClaimQueue[Any]) -> SortedSet:
        old = queue.shortlist
        if old is None or old.generation != self._generation or len(old.numbers) > 2 * len(queue):
            numbers, added = SortedSet(), list(filterfalse(self.claims.__contains__, queue))
        else:
            numbers, appended = old.numbers, takewhile(old.newest.__lt__, reversed(queue))
            rejoined = filter(queue.members().__contains__, self._rejoined[old.rejoined :])
            added = sorted(dict.fromkeys(chain(appended, rejoined)))
        if added:
            numbers.update(added)
        queue.shortlist = Shortlist(numbers, next(reversed(queue)), self._generation, len(self._rejoined))
        return numbers

    def _discard_shortlists(self) -> None:
        self._generation += 1
        self._rejoined = []
