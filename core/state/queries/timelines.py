"""Builds timelines and activity counts from the recorded intervals and the current claims.

A claim is a request for a lease, and an interval is the time that a claim spent holding or waiting for a path. A
timeline has one lane of intervals per path. A loss is a lease that expired or was broken.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Final

from ... import limits
from ...bookkeeping import READY_PATH, Listing
from ...permissions import find_job
from ...wire.events import LOSS_KINDS
from ...wire.inspection import Activity, Bucket, Interval, Lane, ReadActivity, ReadTimeline, Scope, Timeline, TimeRange
from ...wire.resources import Mode, Resource, overlaps
from ..commands.access import Visibility, all_visible
from ..containers.work import PATH_COST, ROW_COST, Meter, Sliced
from ..context import Key
from ..history.timeline import CLAIM, END, MODE, NAMESPACE, OUTCOME, PATH, START, TOKEN, IntervalLog, Row
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.marks.table import as_lease
from ..tables.paging import limit_by_paths

_get_key: Final = itemgetter(NAMESPACE, PATH)


class TimelineQueries:
    def __init__(self, log: IntervalLog, claims: Claims, meter: Meter) -> None:
        self._log = log
        self._claims = claims
        self._meter = meter

    # --- timelines ---------------------------------------------------------------------------------------------------

    def read_timeline(self, query: ReadTimeline, can_see: Visibility) -> Sliced[Timeline]:
        scope, time_range = query.scope, self._resolve_range(query.scope, self._log.history_start_ms)
        counts = [ring.count for ring in self._log.rings]
        candidates, has_more = self._sample_claims(scope)
        current = _select(self._to_rows(candidates), scope, time_range, can_see)
        ended = yield from self._select_in_slices(list(self._log.rows), scope, time_range, can_see)
        listed = yield from self._omit_bookkeeping(ended + current, scope)
        listed += yield from self._find_blocking_probes(listed, ended + current)
        keys, more_lanes = yield from self._choose_lanes(listed, query)
        rows_by_key: dict[Key, list[Row]] = {key: [] for key in keys}
        shown: list[Row] = []
        for chunk in self._meter.split(ended):
            shown += [row for row in chunk if _get_key(row) in rows_by_key]
            yield
        # A claim that has ended since the first slice is no longer current, and would otherwise be missing.
        recent = [row for ring, count in zip(self._log.rings, counts, strict=True) for row in ring.after(count)]
        shown += _select([row for row in recent if _get_key(row) in rows_by_key], scope, time_range, can_see)
        self._meter.work += (len(recent) + len(shown)) // 2
        shown.sort(key=itemgetter(END))
        for row in shown:
            rows_by_key[_get_key(row)].append(row)
        lanes = [
            self._build_lane(key, rows, time_range, len(keys))
            if can_see(*key)
            else Lane(*key, intervals=(), omitted=0, omitted_until_ms=0)
            for key, rows in rows_by_key.items()
        ]
        losses = [row for row in reversed(shown) if row[OUTCOME] in LOSS_KINDS and row[END] <= time_range.end_ms]
        changes = [
            change
            for change in self._log.leader_changes()
            if time_range.start_ms <= change.time_ms <= time_range.end_ms
        ]
        return Timeline(
            range=time_range,
            lanes=tuple(lanes),
            more_lanes=more_lanes or has_more,
            losses=tuple(_take(losses, limits.TIMELINE_MARKERS_MAX, limits.PAGE_BYTES)),
            leader_changes=tuple(changes[-limits.TIMELINE_MARKERS_MAX :]),
            scanned=len(ended) + len(current),
        )

    def _choose_lanes(self, rows: list[Row], query: ReadTimeline) -> Sliced[tuple[list[Key], bool]]:
        """Return the top paths by losses, then by wait time, then by use, and whether any paths were left out.

        Among the paths that have only uses, unrelated ones take precedence over a crowd of siblings.
        The requested path comes first, in each namespace that has used it if none is given. The others are sorted by
        name, so lanes keep their order as the scores change.
        """
        uses: Counter[Key] = Counter()
        losses: Counter[Key] = Counter()
        waited_ms: dict[Key, int] = {}
        for chunk in self._meter.split(rows):
            uses.update(map(_get_key, chunk))
            losses.update([_get_key(row) for row in chunk if row[OUTCOME] in LOSS_KINDS])
            for row in chunk:
                if not row[TOKEN] or row[OUTCOME] == "granted":
                    waited_ms[_get_key(row)] = waited_ms.get(_get_key(row), 0) + row[END] - row[START] + 1
            yield
        namespace, path = query.scope.namespace, query.scope.path
        requested = [(namespace, path)] if namespace and path else []
        if path and not namespace:
            requested = sorted([key for key in uses if key[1] == path])[: query.lanes]
        depth, count, total = len(query.exclude), query.lanes - len(requested), 0
        chosen: list[Key] = []
        for keys in self._meter.split(list(reversed(uses)), cost=2):  # ties go to the more recent path
            others = [key for key in keys if key not in requested and not (depth and key[1][:depth] == query.exclude)]
            total += len(others)
            ranked = sorted(
                chosen + others, key=lambda key: (losses.get(key, 0), waited_ms.get(key, 0), uses[key]), reverse=True
            )
            eventful = [key for key in ranked[:count] if key in losses or key in waited_ms]
            chosen = eventful + _take_varied(ranked[len(eventful) :], count - len(eventful), len(query.scope.path))
            yield
        return [*requested, *sorted(chosen)], total > count

    def _find_blocking_probes(self, listed: list[Row], rows: list[Row]) -> Sliced[list[Row]]:
        """Return the readiness probes that made a writer of a whole namespace wait. No other row shows why it waited.

        Probes never queue, so such a probe was already held when the wait began.
        """
        starts: dict[str, list[int]] = {}
        for chunk in self._meter.split(listed):
            for row in chunk:
                if not row[PATH] and row[MODE] == Mode.WRITE and (not row[TOKEN] or row[OUTCOME] == "granted"):
                    starts.setdefault(row[NAMESPACE], []).append(row[START])
            yield
        for times in starts.values():
            times.sort()
        found: list[Row] = []
        for chunk in self._meter.split(rows if starts else []):
            for row in chunk:
                if row[PATH] == READY_PATH and (times := starts.get(row[NAMESPACE], [])):
                    index = bisect_left(times, row[START])
                    if index < len(times) and (times[index] < row[END] or not row[OUTCOME]):
                        found.append(row)
            yield
        return found

    def _sample_claims(self, scope: Scope) -> tuple[list[ClaimRecord], bool]:
        """Return a bounded sample of the current claims to choose lanes from, and whether any were left out."""
        claims, count = self._claims, limits.TIMELINE_CLAIMS_MAX
        if scope.namespace:
            queues = claims.queues.get(scope.namespace)
            all_queues, others = ([], iter(())) if queues is None else ([queues], queues.overlapping(scope.path))
        else:
            all_queues, others = list(islice(claims.queues.values(), count)), iter(claims.by_number)
        waiters = chain.from_iterable(queues.waiters(scope.path) for queues in all_queues)
        groups = [self._find(dict.fromkeys(islice(numbers, count))) for numbers in (waiters, others)]
        samples = [limit_by_paths(group, count) for group in groups]
        has_more = len(samples[1]) < len(groups[1]) or next(others, None) is not None
        return list({claim.claim: claim for claim in chain(*samples)}.values()), has_more

    def _build_lane(self, key: Key, ended: list[Row], time_range: TimeRange, lane_count: int) -> Lane:
        """Build a lane within its share of the limits, preferring current claims and then the latest intervals."""
        namespace, path = key
        count_max = limits.TIMELINE_INTERVALS_MAX // lane_count
        queues = self._claims.queues.get(namespace)
        numbers, total = ([], 0) if queues is None else queues.first_claims_on(path, count_max)
        current = self._find(numbers)
        # A job asks the timeline when its `min_hold` began by the cluster's wall clock.
        if find_job(path) and (mark := self._claims.marks.find_current(namespace, path)) is not None:
            current.insert(0, as_lease(mark))
        rows = [
            row
            for row in self._to_rows(current, path)
            if row[START] <= time_range.end_ms and row[END] >= time_range.start_ms
        ]
        rows += reversed(ended)
        intervals = _take(rows, count_max, 2 * limits.PAGE_BYTES // lane_count)
        not_examined = total - len(numbers)
        self._meter.work += ROW_COST // 2 * len(intervals)
        omitted = len(rows) - len(intervals) + not_examined
        omitted_until_ms = time_range.now_ms if not_examined else rows[len(intervals)][END] if omitted else 0
        intervals.sort(key=lambda interval: (interval.start_ms, interval.claim, interval.is_hold))
        return Lane(namespace, path, tuple(intervals), omitted, omitted_until_ms)

    # --- activity ----------------------------------------------------------------------------------------------------

    def read_activity(self, query: ReadActivity, can_see: Visibility) -> Sliced[Activity]:
        scope, count = query.scope, query.buckets
        time_range = self._resolve_range(scope, self._log.history_start_ms)
        grants, known_from_ms = self._recent_grants(max(time_range.start_ms, time_range.history_start_ms))
        time_range = self._resolve_range(scope, max(time_range.history_start_ms, known_from_ms))
        rows = yield from self._select_in_slices([*self._log.rows, *self._to_rows(grants)], scope, time_range, can_see)
        rows = yield from self._omit_bookkeeping(rows, scope)
        first_ms, last_ms = max(time_range.start_ms, time_range.history_start_ms), time_range.end_ms
        start_ms, length_ms = time_range.start_ms, last_ms - time_range.start_ms + 1

        def count_by_bucket(times: dict[int, int]) -> Counter[int]:
            self._meter.work += len(times) // 4
            return Counter([(ms - start_ms) * count // length_ms for ms in times.values() if first_ms <= ms <= last_ms])

        # A claim has a row for each of its paths, so everything is keyed by claim in order to count it once.
        granted_ms: dict[int, int] = {}
        lost_ms: dict[int, int] = {}
        waited: dict[int, Row] = {}
        for chunk in self._meter.split(rows):
            granted_ms |= {row[CLAIM]: row[START] for row in chunk if row[TOKEN] and row[OUTCOME] != "granted"}
            lost_ms |= {row[CLAIM]: row[END] for row in chunk if row[OUTCOME] in LOSS_KINDS}
            waited |= {row[CLAIM]: row for row in chunk if row[OUTCOME] == "granted"}
            yield
        waits: list[list[int]] = [[] for _ in range(count)]
        for chunk in self._meter.split(list(waited.values())):
            for row in chunk:
                if first_ms <= row[END] <= last_ms:
                    waits[(row[END] - start_ms) * count // length_ms].append(row[END] - row[START])
            yield
        granted, lost = count_by_bucket(granted_ms), count_by_bucket(lost_ms)
        self._meter.work += count * PATH_COST
        buckets = [Bucket(granted[i], sum(waits[i]), max(waits[i], default=0), lost[i]) for i in range(count)]
        return Activity(time_range, tuple(buckets))

    def _recent_grants(self, since_ms: int) -> tuple[list[ClaimRecord], int]:
        """Return the current grants made since `since_ms`, and the time the list goes back to if truncated (else 0)."""
        grants: list[ClaimRecord] = []
        path_count = 0
        for number in reversed(self._claims.by_token.values()):
            claim = self._claims.by_number[number]
            start_ms = self._log.start_ms(claim, is_hold=True)
            if start_ms < since_ms:
                break
            if path_count >= limits.LIST_SEARCH_MAX:
                return grants, start_ms + 1
            grants.append(claim)
            path_count += len(claim.resources)
        return grants, 0

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _select_in_slices(
        self, rows: list[Row], scope: Scope, time_range: TimeRange, can_see: Visibility
    ) -> Sliced[list[Row]]:
        selected: list[Row] = []
        for chunk in self._meter.split(rows):
            selected += _select(chunk, scope, time_range, can_see)
            yield
        return selected

    def _omit_bookkeeping(self, rows: list[Row], scope: Scope) -> Sliced[list[Row]]:
        shows = Listing(scope.path).shows_resource
        listed: list[Row] = []
        for chunk in self._meter.split(rows):
            listed += [row for row in chunk if shows(row[PATH], row[MODE])]
            yield
        return listed

    def _resolve_range(self, scope: Scope, history_start_ms: int) -> TimeRange:
        log = self._log
        end_ms = scope.end_ms or log.now_ms
        start_ms = max(0, end_ms - scope.duration_ms)
        return TimeRange(start_ms, end_ms, log.now_ms, history_start_ms, log.complete_from_ms(log.notable))

    def _find(self, numbers: Iterable[int]) -> list[ClaimRecord]:
        """Return the claims with these numbers that hold a path or are waiting to acquire one.

        This skips ended leases that still block their paths, and claims with a `watermark`, which only wait for a path
        to become free.
        """
        return [claim for claim in map(self._claims.by_number.get, numbers) if claim and not claim.is_observer]

    def _to_rows(self, claims: Iterable[ClaimRecord], path: tuple[str, ...] | None = None) -> Iterator[Row]:
        """Yield the intervals of current claims, on all of their paths or only on `path`."""
        now_ms = self._log.now_ms
        for claim in claims:
            self._meter.work += 1 + len(claim.resources)
            times = (self._log.start_ms(claim, is_hold=claim.token > 0), now_ms, "")
            identity = (claim.claim, claim.token, claim.session, claim.holder)
            for resource in (Resource(path),) if claim.pool and path is not None else claim.resources:
                if path is None or resource.path == path:
                    yield (claim.namespace, resource.path, *times, *identity, resource.mode, resource.count, "", "")


def _take_varied(keys: list[Key], count: int, scope_depth: int) -> list[Key]:
    """Return the first `count` keys, but put a key last if many earlier keys share its parent or its root."""
    by_parent: dict[Key, int] = {}
    by_root: dict[Key, int] = {}  # for paths such as orders/7/items, where each has its own parent

    def is_surplus(sizes: dict[Key, int], family: Key) -> bool:
        sizes[family] = size = sizes.get(family, 0) + 1
        return size > limits.TIMELINE_SIBLING_LANES_MAX

    def count_crowds(key: Key) -> int:
        namespace, path = key
        depth = len(path) - scope_depth
        has_siblings = depth > 1 and is_surplus(by_parent, (namespace, path[:-1]))
        has_cousins = depth > 2 and is_surplus(by_root, (namespace, path[: scope_depth + 1]))
        return has_siblings + has_cousins

    return sorted(keys, key=count_crowds)[:count]


def _select(rows: Iterable[Row], scope: Scope, time_range: TimeRange, can_see: Visibility) -> list[Row]:
    """Return the rows that are in the scope and visible to the client."""
    start_ms, end_ms = time_range.start_ms, time_range.end_ms
    selected = [row for row in rows if row[END] >= start_ms and row[START] <= end_ms]
    if scope.namespace:
        selected = [row for row in selected if row[NAMESPACE] == scope.namespace]
    if scope.path:
        selected = [row for row in selected if overlaps(row[PATH], scope.path)]
    if can_see is not all_visible:
        visible = {key: can_see(*key) for key in dict.fromkeys(map(_get_key, selected))}
        selected = [row for row in selected if visible[_get_key(row)]]
    return selected


def _take(rows: list[Row], count_max: int, bytes_max: int) -> list[Interval]:
    """Convert the first rows to intervals, until either limit is reached."""
    intervals: list[Interval] = []
    size = 0
    for row in rows[:count_max]:
        if size >= bytes_max:
            break
        intervals.append(interval := Interval(*row))
        size += len("".join((interval.namespace, *interval.path, interval.holder, interval.reason)).encode())
    return intervals
