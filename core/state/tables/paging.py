"""Cursor-based pagination that bounds both the size of a page and the number of records scanned (P10).

Labels such as P10 refer to docs/reference/guarantees.md.
"""

import bisect
import itertools
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any

from ... import limits
from ...wire.results import ClaimInfo, ClaimPage, ClaimPhase
from ..containers.work import Meter
from ..records import ClaimRecord


def numbers_after(numbers: list[int], after: int) -> Iterator[int]:
    """Yield the numbers above `after` from a sorted list, without scanning the earlier ones."""
    return map(numbers.__getitem__, range(bisect.bisect_right(numbers, after), len(numbers)))


def slice_after(numbers: list[int], after: int, count: int) -> tuple[list[int], int]:
    """Return the first `count` numbers above `after` from a sorted list, and the next cursor (0 at the end)."""
    start = bisect.bisect_right(numbers, after)
    end = start + count
    return numbers[start:end], numbers[end - 1] if end < len(numbers) else 0


def limit_by_paths(claims: list[ClaimRecord], count: int) -> list[ClaimRecord]:
    """Return the first claims, up to a total of `count` paths. The first claim is always included."""
    totals = list(itertools.accumulate(map(len, map(attrgetter("resources"), claims))))
    return claims[: max(1, bisect.bisect_right(totals, count))]


def paginate[T](
    numbers: Iterator[int],
    find: Callable[[int], Any],
    namespace: str,
    count_max: int,
    describe: Callable[[Any], T],
    measure: Callable[[T], int],
    meter: Meter,
    scan_max: int = 0,
    *,
    is_listing: bool = True,
) -> tuple[list[T], int]:
    """Return a page of the records in `namespace` ("" for all), and the cursor for the next page.

    The cursor is 0 on the last page. An earlier page may be empty if the scan reaches its limit without a match.
    """
    # Every client follows a listing's cursor, so its pages can be small. Other responses may be read only in part.
    page_bytes = min(limits.PAGE_BYTES, limits.PAGE_BYTES_FOR_CLIENTS) if is_listing else limits.PAGE_BYTES
    page: list[T] = []
    size = last_scanned = last_included = 0
    for number in itertools.islice(numbers, scan_max or limits.LIST_SEARCH_MAX):
        if last_scanned and meter.is_exhausted():
            return page, last_scanned
        meter.work += 1
        last_scanned = number
        record = find(number)
        if record is None or namespace not in ("", record.namespace):
            continue
        if len(page) >= count_max or size >= page_bytes:
            return page, last_included
        page.append(describe(record))
        size += measure(page[-1])
        last_included = number
    return page, last_scanned if next(numbers, None) is not None else 0


def paginate_claims(
    numbers: Iterator[int],
    find: Callable[[int], ClaimRecord | None],
    namespace: str,
    count_max: int,
    describe: Callable[[ClaimRecord], ClaimInfo],
    meter: Meter,
    *,
    is_listing: bool = True,
) -> ClaimPage:
    """Return a page of the claims in `namespace` ("" for all)."""
    page, cursor = paginate(numbers, find, namespace, count_max, describe, claim_bytes, meter, is_listing=is_listing)
    waiting = sum(claim.phase == ClaimPhase.WAITING for claim in page)
    return ClaimPage(tuple(page), waiting, cursor)


def claim_bytes(claim: ClaimInfo) -> int:
    return len(claim.data) + sum(len(segment.encode()) for resource in claim.resources for segment in resource.path)
