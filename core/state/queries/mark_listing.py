"""Lists, counts and reads marks, in pages whose cost is bounded (P10 in docs/reference/guarantees.md)."""

from collections.abc import Iterator
from itertools import islice

from ... import limits
from ...wire.commands import ListMarks, ReadResult
from ...wire.results import MarkInfo, MarkPage, NotHeld, StoredResult
from ..commands.access import Visibility, all_visible
from ..containers.work import BYTES_PER_UNIT, ROW_COST, Meter
from ..quotas.mark_usage import ScopeUsage
from ..quotas.size import record_bytes
from ..records import MarkRecord
from ..tables.marks.table import Marks


def list_marks(marks: Marks, query: ListMarks, can_see: Visibility, meter: Meter) -> MarkPage:
    if not query.below:
        page = _describe_name(marks, query)
    elif not (query.limit or query.path or query.after) and (usage := _look_up_usage(marks, query, can_see)):
        page = MarkPage((), usage.marks, 0, usage.permits, usage.waiting)
    else:
        page = _scan(marks, query, can_see, meter)
    meter.work += ROW_COST * len(page.marks)
    return page


def read_result(marks: Marks, query: ReadResult, meter: Meter) -> StoredResult | NotHeld:
    """Compare the fingerprint here, so that its hash never leaves the service: an amount is easy to guess from it."""
    mark = marks.find_current(query.namespace, query.path)
    if mark is None:
        return NotHeld()
    if query.fingerprint and mark.fingerprint not in (b"", query.fingerprint):
        return StoredResult(matches=False, size=0, data=b"")
    data = mark.result if len(mark.result) <= query.bytes_max else b""
    meter.work += len(data) // BYTES_PER_UNIT
    return StoredResult(matches=True, size=len(mark.result), data=data)


def list_current_periods(marks: Marks, namespace: str, quota: tuple[str, ...]) -> list[MarkInfo]:
    """Sum up each period of a quota that is not over by the clock of its callers, in a row that ends with it."""
    rows = []
    for window in marks.list_periods(namespace, quota):
        first = window.permits[0]
        if (end_ms := first.ends_at_ms - window.margin_ms) > marks.clock_ms:
            rows.append(MarkInfo(first.token, namespace, first.path, window.units, first.since_ms, end_ms, ""))
    return rows


def count_used_units(marks: Marks, namespace: str, path: tuple[str, ...]) -> int:
    """Return how much of a rate limit is used. Of several on one name, take the highest."""
    periods = list_current_periods(marks, namespace, path)
    return max([marks.window(namespace, path).units, *[period.units for period in periods]])


def _describe_name(marks: Marks, query: ListMarks) -> MarkPage:
    window = marks.window(query.namespace, query.path)
    count = len(window.permits) + (marks.find_current(query.namespace, query.path) is not None)
    count += sum([len(period.permits) for period in marks.list_periods(query.namespace, query.path)])
    periods = list_current_periods(marks, query.namespace, query.path) if query.limit else []
    rows: list[MarkInfo] = []
    size = 0
    for mark in marks.list_on(query.namespace, query.path, min(query.limit, limits.LIST_PAGE_MAX - len(periods))):
        if size < limits.PAGE_BYTES_FOR_CLIENTS:
            rows.append(_describe(mark))
            size += record_bytes(mark) - len(mark.result)
    return MarkPage((*rows, *periods), count, 0, window.units, len(window.waiting) + len(window.hopeless or ()))


def _look_up_usage(marks: Marks, query: ListMarks, can_see: Visibility) -> ScopeUsage | None:
    """Return the totals of one or all namespaces, unless some marks may be hidden from the client."""
    if not query.namespace:
        return marks.usage.cluster if can_see is all_visible else None
    return marks.usage.in_namespace(query.namespace) if can_see(query.namespace, ()) else None


def _select_tokens(marks: Marks, query: ListMarks) -> Iterator[int]:
    if not query.namespace:
        return marks.numbers_after(query.after)
    return marks.tokens_below(query.namespace, query.path, query.after)


def _scan(marks: Marks, query: ListMarks, can_see: Visibility, meter: Meter) -> MarkPage:
    tokens, depth = _select_tokens(marks, query), len(query.path)
    rows: list[MarkInfo] = []
    count = size = token = 0
    for token in islice(tokens, limits.LIST_SEARCH_MAX):
        meter.work += 1
        mark = marks.record(token)
        if mark is None or query.namespace not in ("", mark.namespace) or mark.path[:depth] != query.path:
            continue
        if can_see(mark.namespace, mark.path) and not marks.has_elapsed(mark):
            count += 1
            if query.limit:
                rows.append(_describe(mark))
                size += record_bytes(mark) - len(mark.result)
                if len(rows) >= query.limit or size >= limits.PAGE_BYTES_FOR_CLIENTS:
                    break
    return MarkPage(tuple(rows), count, token if next(tokens, 0) else 0)


def _describe(mark: MarkRecord) -> MarkInfo:
    return MarkInfo(mark.token, mark.namespace, mark.path, mark.units, mark.since_ms, mark.ends_at_ms, mark.holder)
