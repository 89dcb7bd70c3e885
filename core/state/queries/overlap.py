"""Finds the claims that overlap a path, at a cost that depends only on how many there are."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from ...wire.commands import ListOverlapping
from ...wire.results import ClaimNumbers
from ..containers.work import COPIES_PER_UNIT, Meter, Sliced
from ..records import ClaimRecord
from ..tables.claims import Claims

_BULK_MAX: Final = 20_000
"""How many claims are counted without a pause, which takes about a millisecond (P10)."""


def list_overlapping(
    claims: Claims, query: ListOverlapping, find: Callable[[int], ClaimRecord | None], meter: Meter, *, sees_path: bool
) -> Sliced[ClaimNumbers]:
    """Return the oldest holders and waiters among the claims that `find` returns, and count them all."""
    holders, waiters = _Oldest(query.limit), _Oldest(query.limit)
    seen: defaultdict[int, dict[int, None]] = defaultdict(dict)
    queues = claims.queues.get(query.namespace)
    isolated = queues.find_isolated(query.path) if queues is not None and sees_path else None
    if isolated is not None and (size := sum(map(len, isolated))) <= _BULK_MAX:
        # Every member of a crowd may ask. These claims are distinct and visible, so built-in functions can count them.
        held, waiting, observers = [sorted(dict.keys(queue)) for queue in isolated]
        # A lock delay also holds the path, but is no claim.
        holders.add(list(filter(claims.by_number.__contains__, held[bisect_right(held, query.after) :])))
        for numbers in (waiting, observers):
            waiters.add(numbers[bisect_right(numbers, query.after) :])
        meter.work += 3 * size // COPIES_PER_UNIT
        queues = None
    for numbers, visited in () if queues is None else queues.copy_overlapping(query.path):
        meter.work += visited + len(numbers) // COPIES_PER_UNIT
        yield
        for chunk in meter.split(numbers):
            found = list(filter(None, map(find, _take_unseen(chunk, query.after, seen))))
            holders.add([claim.claim for claim in found if claim.token])
            waiters.add([claim.claim for claim in found if not claim.token])
            yield
    cursor = min([group.trim()[-1] for group in (holders, waiters) if group.count > query.limit], default=0)
    page = tuple(holders.trim()), tuple(waiters.trim())
    meter.work += sum(map(len, page)) // 4
    is_marked = not query.after and claims.marks.find_current(query.namespace, query.path) is not None
    return ClaimNumbers(*page, holders.count + is_marked, waiters.count, cursor)


def _take_unseen(numbers: Sequence[int], after: int, seen: defaultdict[int, dict[int, None]]) -> list[int]:
    """`seen` is split by ranges of numbers, because growing one dict to a million would stall the node (P10)."""
    unseen = []
    for number in numbers:
        if number > after and number not in (part := seen[number >> 14]):
            part[number] = None
            unseen.append(number)
    return unseen


class _Oldest:
    """Keeps the lowest of many numbers. Sorting them all at once would stall the node (P10)."""

    def __init__(self, limit: int) -> None:
        self.count = 0
        self._limit = limit
        self._numbers: list[int] = []

    def add(self, numbers: list[int]) -> None:
        self.count += len(numbers)
        self._numbers += numbers
        if len(self._numbers) > 2 * self._limit:
            self.trim()

    def trim(self) -> list[int]:
        self._numbers.sort()
        del self._numbers[self._limit :]
        return self._numbers
