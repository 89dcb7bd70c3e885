"""Checks `once` and `rate_limit` from the clients' point of view."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations
from operator import attrgetter

from ..history import OK, FeedEvent, FeedGap, OnceCall, Permit, Record, select
from .leases import DRIFT_RATE, MARGIN_S
from .verdict import Verdict, Violation, format_path


def check_once(history: list[Record]) -> Verdict:
    """Check that a call is skipped only after a success, and that a success is repeated only if a lock was lost."""
    calls_by_path: dict[tuple[str, ...], list[OnceCall]] = defaultdict(list)
    for call in select(history, OnceCall):
        calls_by_path[call.path].append(call)
    events = select(history, FeedEvent)
    # A client cannot tell whether its lease expired while the release was on its way, but a complete feed can.
    expired = {(event.holder, event.path) for event in events if event.event == "expired"}
    observers = {event.observer for event in events} - {gap.observer for gap in select(history, FeedGap)}
    violations: list[Violation] = []
    for path, calls in calls_by_path.items():
        violations += _find_false_skips(calls)
        if observers:
            violations += _find_repeats([call for call in calls if call.ran_at and (call.client, path) not in expired])
    checked = sum(call.outcome == OK for calls in calls_by_path.values() for call in calls)
    return Verdict("finished work is not repeated or dropped", checked, tuple(violations))


def _find_false_skips(calls: list[OnceCall]) -> Iterator[Violation]:
    for call in calls:
        was_skipped = call.outcome == OK and not call.ran_at
        if was_skipped and not any(other.succeeded and other.ran_at <= call.returned for other in calls):
            yield Violation(call.returned, f"{call.client} skipped {format_path(call.path)} before it had succeeded")


def _find_repeats(runs: list[OnceCall]) -> Iterator[Violation]:
    for first, second in combinations(sorted(runs, key=attrgetter("ran_at")), 2):
        if first.succeeded and second.ran_at < _find_earliest_end(first.ran_at, first.keep):
            message = f"{second.client} repeated {format_path(second.path)}, which {first.client} had done"
            yield Violation(second.ran_at, message)


def check_rate_limits(history: list[Record]) -> Verdict:
    """Check that the permits which were both requested and received within one window fit in the limit."""
    permits = sorted((permit for permit in select(history, Permit) if permit.outcome == OK), key=attrgetter("called"))
    violations: list[Violation] = []
    for index, first in enumerate(permits):
        end = _find_earliest_end(first.called, first.per)
        requested = permits[index : bisect_left(permits, end, key=attrgetter("called"))]
        units = sum(permit.cost for permit in requested if permit.path == first.path and permit.returned < end)
        if units > first.limit:
            message = f"{format_path(first.path)} gave {units} units in {first.per:g} s, but its limit is {first.limit}"
            violations.append(Violation(first.called, message))
    return Verdict("a rate limit is never exceeded", len(permits), tuple(violations))


def _find_earliest_end(start: float, duration: float) -> float:
    return start + duration * (1 - DRIFT_RATE) - MARGIN_S
