"""Estimates when a call that a rate limit has refused would succeed. The response is cached, so it is replicated (P1).

The time is exact if nobody is waiting, unless more than `PERMITS_SCANNED_MAX` permits have to end first. Waiters are
assumed to use every unit as soon as it is free, and those that would time out before their turn are left out.
"""

from bisect import bisect_right
from itertools import pairwise
from typing import NamedTuple

from .... import limits
from ....wire import versions
from ....wire.resources import Resource
from ...records import ClaimRecord, StateHeader
from ..passed_over import PassedOver
from .index import Window


class _Request(NamedTuple):
    """A call, or several waiters that are assumed to be alike."""

    units: int
    limit: int
    duration_ms: int
    deadline_ms: int = 0  # or 0 for none
    is_group: bool = False


class _Run(NamedTuple):
    """Consecutive units that are admitted at one rate."""

    after: int  # how many units precede them
    start_ms: int
    limit: int
    duration_ms: int


def estimate_ready_ms(
    header: StateHeader, window: Window, passed_over: PassedOver, resource: Resource, duration_ms: int
) -> int:
    """Return when a new claim would fit, on the lease clock."""
    absent = sorted(window.units_by_session.keys() & passed_over.sessions.keys())
    queued = window.waiting_units - sum(map(window.units_by_session.__getitem__, absent))
    numbers = list(passed_over.first(window.waiting, limits.WAITERS_COUNTED_MAX))
    call = _Request(resource.count, resource.limit, duration_ms)
    if header.version < versions.SHORT_ESTIMATES:
        known = numbers if header.version >= versions.HOPELESS_PERMITS else []
        return _estimate_v10(window, known, queued, resource, duration_ms, header.clock_ms)
    requests = [*_summarize_queue(window, numbers, queued, resource.path), call]
    excess = window.units + queued + call.units - min([request.limit for request in requests])
    forecast = _Forecast(window, header.clock_ms, excess)
    # The first waiter would have stepped out if it could not fit in time.
    for request in (requests[0]._replace(deadline_ms=0), *requests[1:]):
        forecast.admit(request)
    return forecast.now_ms


def _summarize_queue(window: Window, numbers: list[int], queued: int, path: tuple[str, ...]) -> list[_Request]:
    """Describe a short queue in full. Of a long one, describe the front, and sample the rest at equal distances."""
    half, count = limits.WAITERS_ESTIMATED_MAX // 2, len(numbers)
    front = numbers if count <= limits.WAITERS_ESTIMATED_MAX else numbers[:half]
    requests = [_describe(window.waiting[number], path) for number in front]
    if rest := queued - sum([request.units for request in requests]):
        positions = [len(front) - 1 + (count - len(front)) * index // half for index in range(half + 1)]
        samples = [_describe(window.waiting[numbers[position]], path) for position in positions]
        for index, (one, other) in enumerate(pairwise(samples)):
            # Take the quicker of a group's two ends, so that one odd waiter cannot send callers away for hours.
            deadline_ms = min(one.deadline_ms or other.deadline_ms, other.deadline_ms or one.deadline_ms)
            quicker = one if one.limit * other.duration_ms > other.limit * one.duration_ms else other
            if units := (rest + index) // half:
                requests.append(_Request(units, quicker.limit, quicker.duration_ms, deadline_ms, is_group=True))
    return requests


def _describe(claim: ClaimRecord, path: tuple[str, ...]) -> _Request:
    index = [item.path for item in claim.resources].index(path) if claim.windows_ms else 0
    resource, duration_ms = claim.resources[index], claim.windows_ms[index] if claim.windows_ms else claim.mark_ms
    return _Request(resource.count, resource.limit, duration_ms, claim.ends_at_ms)


class _Forecast:
    """Admits requests in order. Their units are numbered from 1, and the units in the window end with number 0."""

    def __init__(self, window: Window, now_ms: int, excess: int) -> None:
        self._served, self.now_ms = 0, now_ms
        self._window = window
        self._freed = window.sum_first_units(excess)
        self._runs: list[_Run] = []

    def admit(self, request: _Request) -> None:
        """Serve a request unless it times out first. Of a group, serve the part that does not."""
        if not self._runs or self._runs[-1][2:] != (request.limit, request.duration_ms):
            self._runs.append(_Run(self._served, self.now_ms, request.limit, request.duration_ms))
        units, at_ms = request.units, self._find_time(self._served + request.units)
        if 0 < request.deadline_ms < at_ms:
            if not request.is_group or self._find_time(self._served + 1) > request.deadline_ms:
                return
            numbers = range(self._served + 1, self._served + min(units, limits.SEMAPHORE_LIMIT_MAX))
            units = bisect_right(numbers, request.deadline_ms, key=self._find_time)
            at_ms = self._find_time(self._served + units)
        self._served, self.now_ms = self._served + units, max(self.now_ms, at_ms)

    def _find_time(self, number: int) -> int:
        """Return when a unit is admitted. Under a limit of L, it has to wait for the end of unit `number - L`."""
        at_ms, later_ms, is_end = 0, 0, False
        for after, start_ms, limit, duration_ms in self._runs[::-1]:
            if number > after:
                windows = (number - after - 1) // limit
                later_ms += (windows + is_end) * duration_ms
                at_ms, number, is_end = max(at_ms, start_ms + later_ms), number - (windows + 1) * limit, True
        excess = self._window.units + number
        return max(at_ms, self._window.find_end_ms(self._freed, excess) + later_ms) if excess > 0 else at_ms


def _estimate_v10(
    window: Window, numbers: list[int], queued: int, resource: Resource, duration_ms: int, now_ms: int
) -> int:
    """Up to state version 10, every waiter is examined, and is assumed to have the caller's limit and duration."""
    limit, wanted = resource.limit, queued + resource.count
    freed = window.sum_first_units(window.units + wanted - limit)

    def find_time(units: int) -> int:
        windows, last_unit = divmod(units - 1, limit)
        if (excess := window.units + last_unit + 1 - limit) <= 0:
            return now_ms + windows * duration_ms
        return window.find_end_ms(freed, excess) + windows * duration_ms

    served = 0
    for number in numbers:
        waiter = window.waiting[number]
        units = next(item.count for item in waiter.resources if item.path == resource.path)
        if waiter.ends_at_ms and waiter.ends_at_ms < find_time(served + units):
            wanted -= units
        else:
            served += units
    return find_time(wanted)
