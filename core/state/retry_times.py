"""Estimates when a call that a rate limit has refused would succeed. The response is cached, so it is replicated (P1).

The time is exact if nobody is waiting, unless more than `PERMITS_SCANNED_MAX` permits have to end first. Waiters are
assumed to use every unit as soon as it is free, and those that would time out before their turn are left out.
"""

from bisect import bisect_right
from itertools import filterfalse, islice
from typing import NamedTuple

from .. import limits
from ..wire import versions
from ..wire.codec import INT_MAX
from ..wire.resources import Resource
from .mark_index import Window
from .passed_over import PassedOver
from .records import StateHeader


class _Request(NamedTuple):
    units: int
    limit: int
    duration_ms: int
    deadline_ms: int


class RetryEstimate:
    def __init__(
        self, header: StateHeader, window: Window, passed_over: PassedOver, resource: Resource, duration_ms: int
    ) -> None:
        self._header = header
        self._window = window
        self._passed_over = passed_over
        self._path = resource.path
        self._call = _Request(resource.count, resource.limit, duration_ms, INT_MAX)
        absent = sorted(window.units_by_session.keys() & passed_over.sessions.keys())
        self._queued = window.waiting_units - sum(map(window.units_by_session.__getitem__, absent))
        excess = window.units if self._queued else window.units + resource.count - resource.limit
        self._freed = window.sum_first_units(excess)

    def find_ready_ms(self) -> int:
        """Return the time on the lease clock."""
        follow = self._follow_queue if self._header.version >= versions.SHORT_ESTIMATES else self._follow_queue_v10
        served, turn_ms = follow() if self._queued else (0, 0)
        return max(turn_ms, self._find_time(served + self._call.units, self._call))

    def _follow_queue(self) -> tuple[int, int]:
        """Return how many units the waiters will take, and when the last one gets its turn under its own limit."""
        waiters = self._list_first(limits.WAITERS_ESTIMATED_MAX)
        first, rest = waiters[0], self._queued
        served, turn_ms = 0, min(first.deadline_ms, self._find_time(first.units, first))  # it stays even if in vain
        for waiter in waiters:
            rest -= waiter.units
            if (at_ms := max(turn_ms, self._find_time(served + waiter.units, waiter))) <= waiter.deadline_ms:
                served, turn_ms = served + waiter.units, at_ms
        if rest:
            model = self._choose_model(waiters[-1])
            totals = range(served + 1, served + 1 + min(rest, limits.SEMAPHORE_LIMIT_MAX))
            if in_time := bisect_right(totals, model.deadline_ms, key=lambda units: self._find_time(units, model)):
                served, turn_ms = served + in_time, max(turn_ms, self._find_time(served + in_time, model))
        return served, turn_ms

    def _choose_model(self, last_examined: _Request) -> _Request:
        """Return what the rest of a long queue is assumed to be like: whichever of its two ends waits longer."""
        newest = islice(reversed(self._window.waiting), limits.WAITERS_ESTIMATED_MAX)
        present = islice(filterfalse(self._passed_over.claims.__contains__, newest), 1)
        return max([last_examined, *map(self._describe, present)], key=lambda waiter: waiter.deadline_ms)

    def _follow_queue_v10(self) -> tuple[int, int]:
        """Up to state version 10, every waiter is assumed to have the caller's limit and duration."""
        served, total, knows_timeouts = 0, self._queued, self._header.version >= versions.HOPELESS_PERMITS
        for waiter in self._list_first(limits.WAITERS_COUNTED_MAX) if knows_timeouts else ():
            if INT_MAX > waiter.deadline_ms < self._find_time(served + waiter.units, self._call):
                total -= waiter.units
            else:
                served += waiter.units
        return total, 0

    def _list_first(self, count: int) -> list[_Request]:
        return list(map(self._describe, self._passed_over.first(self._window.waiting, count)))

    def _describe(self, number: int) -> _Request:
        claim = self._window.waiting[number]
        index = [item.path for item in claim.resources].index(self._path) if claim.windows_ms else 0
        resource, duration_ms = claim.resources[index], claim.windows_ms[index] if claim.windows_ms else claim.mark_ms
        return _Request(resource.count, resource.limit, duration_ms, claim.ends_at_ms or INT_MAX)

    def _find_time(self, units: int, request: _Request) -> int:
        """Return when this many more units will have been admitted, at the rate of a request."""
        windows, last_unit = divmod(units - 1, request.limit)
        excess = self._window.units + last_unit + 1 - request.limit
        start_ms = self._window.find_end_ms(self._freed, excess) if excess > 0 else self._header.clock_ms
        return start_ms + windows * request.duration_ms
