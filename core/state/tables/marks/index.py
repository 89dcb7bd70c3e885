"""The marks of one namespace by name, and the claims that wait for permits.

Marks are kept out of the trie in `queues`. They concern only their exact name, and a trie node would double their cost.
"""

import bisect
from collections.abc import Sequence
from itertools import accumulate, islice
from operator import attrgetter
from typing import Final

from .... import limits
from ....wire.codec import INT_MAX
from ....wire.quota_periods import find_margin_ms
from ....wire.resources import Resource
from ...containers import fit_tree
from ...containers.sorted_queue import AppendQueue, ClaimQueue, SortedQueue
from ...records import ClaimRecord, MarkRecord
from ..passed_over import PassedOver
from .permit_queues import list_queued

_by_end: Final = attrgetter("ends_at_ms", "token")


class Window:
    """The sliding window of a rate limit: the permits on one name, and its queue.

    It stores no limit. Each claim brings its own, so a deploy can change it.
    """

    __slots__ = (
        "elapsed",
        "hopeless",
        "margin_ms",
        "permits",
        "unfit",
        "units",
        "units_by_session",
        "waiting",
        "waiting_units",
    )

    def __init__(self, margin_ms: int = 0) -> None:
        self.margin_ms = margin_ms  # nonzero for the period of a quota
        self.permits: list[MarkRecord] = []  # in the order in which they end
        self.units = 0
        self.elapsed = 0  # how many permits have left the window, but are still stored
        self.waiting: ClaimQueue[ClaimRecord] = AppendQueue()
        self.waiting_units = 0
        self.units_by_session: dict[int, int] = {}  # the shares of `waiting_units`
        self.hopeless: SortedQueue[ClaimRecord] | None = None  # the waiters that have stepped out of the queue
        self.unfit: fit_tree.FitTree | None = None  # those of them that wait for room at this limit

    def slide_to(self, now_ms: int) -> None:
        """Stop counting the permits whose time is up. Deleting their records can take many entries."""
        if self.permits and self.permits[0].ends_at_ms <= now_ms:
            count = self._count_ending(now_ms)
            is_all = count == len(self.permits)
            self.units -= self.units if is_all else sum(map(attrgetter("units"), islice(self.permits, count)))
            self.elapsed += count
            del self.permits[:count]

    def add(self, permit: MarkRecord) -> None:
        """Add a permit with a higher token than all others."""
        self.units += permit.units
        if self.permits and permit.ends_at_ms < self.permits[-1].ends_at_ms:
            bisect.insort(self.permits, permit, key=_by_end)
        else:
            self.permits.append(permit)

    def remove(self, permit: MarkRecord) -> None:
        if not self.permits or _by_end(permit) < _by_end(self.permits[0]):
            self.elapsed -= 1
        else:
            self.units -= permit.units
            del self.permits[bisect.bisect_left(self.permits, _by_end(permit), key=_by_end)]

    def count_waiting(self, session: int, units: int) -> None:
        self.waiting_units += units
        if share := self.units_by_session.pop(session, 0) + units:
            self.units_by_session[session] = share

    def is_ready(self, claim: int, resource: Resource, passed_over: PassedOver) -> bool:
        """Return whether a claim fits, and no earlier one is waiting (P7, P16). It does not have to be queued."""
        return passed_over.head(self.waiting) >= claim and self.units + resource.count <= resource.limit

    def fits_in_time(self, claim: ClaimRecord, resource: Resource) -> tuple[bool, int]:
        """Return whether a waiter fits beside the permits that outlast its timeout, and how many were examined."""
        permits = self.permits
        excess = self.units + resource.count - resource.limit
        ending = self._count_ending(claim.ends_at_ms)
        if not claim.ends_at_ms or ending >= min(excess, len(permits)):  # each permit has at least one unit
            return True, 0
        return sum(map(attrgetter("units"), islice(permits, ending))) >= excess, ending

    def find_revivable(self, after: int) -> tuple[int, int]:
        """Return the next hopeless waiter that may fit in time, or `INT_MAX`, and the budget that this took."""
        if self.unfit is None:
            return INT_MAX, 0
        latest_ms, _ = self.unfit.bounds[0]
        freed, checks = self._sum_units(self._count_ending(latest_ms)), 0

        def fits(deadline_ms: int, slack: int) -> bool:
            nonlocal checks
            checks += 1
            ending = self._count_ending(deadline_ms)
            return self.units - (freed[ending - 1] if ending else 0) <= slack

        number = fit_tree.find_first(self.unfit, after, fits)
        return number, len(freed) // limits.PERMITS_SCANNED_MAX + checks // limits.FIT_CHECKS_PER_WORK

    def _count_ending(self, by_ms: int) -> int:
        return bisect.bisect_right(self.permits, by_ms, key=attrgetter("ends_at_ms"))

    def is_exhausted(self, claim: int, resource: Resource, now_ms: int, passed_over: PassedOver) -> bool:
        """Return whether a claim, or the first waiter ahead of it, faces a long wait for room."""
        soon_ms = now_ms + limits.EXHAUSTED_LIMIT_MS
        if not self.permits or self.permits[-1].ends_at_ms <= soon_ms:
            return False
        ahead = self.waiting[first].resources if (first := passed_over.head(self.waiting)) < claim else ()
        return any(self.estimate_room_ms(item) > soon_ms for item in (resource, *ahead) if item.path == resource.path)

    def is_starving(self, claim: ClaimRecord, resource: Resource, now_ms: int) -> bool:
        """Return whether a claim has waited for a whole window, and a later one has the permit that ends last."""
        has_waited = now_ms - claim.since_ms >= claim.windows_ms[claim.resources.index(resource)]
        return has_waited and bool(self.permits) and self.permits[-1].claim > claim.claim

    def estimate_room_ms(self, resource: Resource) -> int:
        """Return when a claim would fit if nobody were waiting, or 0 if it does now."""
        excess = self.units + resource.count - resource.limit
        return self.find_end_ms(self.sum_first_units(excess), excess) if excess > 0 else 0

    def sum_first_units(self, excess: int) -> Sequence[int]:
        """Return the running totals of as many permits as may have to end to free `excess` units."""
        return self._sum_units(min(limits.PERMITS_SCANNED_MAX, max(0, excess), len(self.permits)))

    def _sum_units(self, count: int) -> Sequence[int]:
        if self.units == len(self.permits):
            return range(1, count + 1)
        return list(accumulate(map(attrgetter("units"), islice(self.permits, count))))

    def find_end_ms(self, freed: Sequence[int], excess: int) -> int:
        """Return when `excess` units will have ended, given the running totals of the first permits."""
        if (index := bisect.bisect_left(freed, excess)) == len(freed):
            index = min(len(self.permits), index + excess - freed[-1]) - 1  # late enough, at one unit for each permit
        return self.permits[index].ends_at_ms


class MarkIndex:
    """A name has at most one mark on the whole of it and, independently of that, any number of permits."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.by_token: dict[int, MarkRecord] = {}  # oldest first
        self.names: dict[tuple[str, ...], MarkRecord] = {}
        self.windows: dict[tuple[str, ...], Window] = {}
        self.periods: dict[tuple[str, ...], dict[tuple[str, ...], None]] = {}  # the names of windows, by quota

    def is_empty(self) -> bool:
        return not (self.names or self.windows)

    def has_duplicates(self) -> bool:
        """Return whether a name was marked twice, which only corrupt records can cause."""
        permits = sum(len(window.permits) + window.elapsed for window in self.windows.values())
        return len(self.by_token) != len(self.names) + permits

    def add(self, marks: list[MarkRecord]) -> None:
        for mark in marks:
            mark.namespace = self.namespace  # share one string
            self.by_token[mark.token] = mark
            if mark.units:
                self._ensure_window(mark.path).add(mark)
            else:
                self.names[mark.path] = mark

    def remove(self, mark: MarkRecord) -> None:
        del self.by_token[mark.token]
        if mark.units:
            self.windows[mark.path].remove(mark)
            self._drop_if_idle(mark.path)
        else:
            del self.names[mark.path]

    def enqueue(self, claim: ClaimRecord) -> None:
        """A hopeless claim is listed at all its limits, for their counts of waiters and for state version 10."""
        for resource in claim.resources if claim.hopeless else list_queued(claim):
            window = self._ensure_window(resource.path)
            if claim.hopeless:
                window.hopeless = window.hopeless or SortedQueue()
                window.hopeless[claim.claim] = claim
                if resource in list_queued(claim):
                    leaf = fit_tree.FitTree(claim.claim, [(claim.ends_at_ms, resource.limit - resource.count)])
                    window.unfit = fit_tree.insert(window.unfit, leaf)
            else:
                window.waiting = SortedQueue.accepting(claim.claim, window.waiting)
                window.waiting[claim.claim] = claim
                window.count_waiting(claim.session, resource.count)

    def dequeue(self, claim: ClaimRecord) -> None:
        for resource in claim.resources if claim.hopeless else list_queued(claim):
            window = self.windows[resource.path]
            if claim.hopeless:
                assert window.hopeless is not None
                del window.hopeless[claim.claim]
                if resource in list_queued(claim):
                    window.unfit = fit_tree.remove(window.unfit, claim.claim)
            else:
                del window.waiting[claim.claim]
                window.count_waiting(claim.session, -resource.count)
            self._drop_if_idle(resource.path)

    def _ensure_window(self, path: tuple[str, ...]) -> Window:
        window = self.windows.get(path)
        if window is None:
            window = self.windows[path] = Window(find_margin_ms(path))
            if window.margin_ms:
                self.periods.setdefault(path[:-1], {})[path] = None
        return window

    def _drop_if_idle(self, path: tuple[str, ...]) -> None:
        window = self.windows[path]
        if not (window.permits or window.elapsed or window.waiting or window.hopeless):
            del self.windows[path]
            if window.margin_ms:
                del self.periods[path[:-1]][path]
                if not self.periods[path[:-1]]:
                    del self.periods[path[:-1]]
