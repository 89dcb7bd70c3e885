"""Derives outages (gaps between consecutive grants) and request latencies from the history of a chaos run."""

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from .config import CLIENT_PREFIX, CRASH_HOLDER, CRASH_WAITER, PAUSE_CLIENT, is_probe
from .history import Acquire, Fault, Record, Release, select
from .runner import RunResult

OVERLAPPING: Final = "several at once"
"""The name under which overlapping faults are reported."""
LONGEST_OUTAGES_COUNT: Final = 5


@dataclass(frozen=True, slots=True)
class FaultOutages:
    """The longest outage, in seconds, for each occurrence of one type of fault."""

    fault: str
    durations: tuple[float, ...]

    @property
    def median(self) -> float:
        return percentile(self.durations, 0.5)

    @property
    def longest(self) -> float:
        return max(self.durations)


def percentile(values: tuple[float, ...], fraction: float) -> float:
    """Return the nearest-rank percentile, or 0 if there are no values.

    >>> percentile((3.0, 1.0, 2.0), 0.5), percentile((3.0, 1.0, 2.0), 0.99)
    (2.0, 3.0)
    """
    return sorted(values)[max(0, math.ceil(len(values) * fraction) - 1)] if values else 0.0


def outages_by_fault(history: list[Record]) -> list[FaultOutages]:
    """Return the longest outage during each fault, grouped by type of fault.

    The list is empty if the run injected no node faults, because the cause of any outage is then unknown.
    """
    faults = sorted(select(history, Fault), key=lambda fault: fault.began)
    if all(fault.what in (PAUSE_CLIENT, CRASH_WAITER, CRASH_HOLDER) for fault in faults):
        return []
    grant_times, spans = _grant_times(history), _merge_overlapping(faults)
    durations: dict[str, list[float]] = defaultdict(list)
    # Measure up to the start of the next fault, which is injected only after the cluster has fully recovered.
    next_starts = [start for _, start, _ in spans[1:]] + [grant_times[-1] if grant_times else 0.0]
    for (name, start, end), next_start in zip(spans, next_starts, strict=False):
        longest_gap, _ = max(_find_gaps(grant_times, start, max(next_start, end)))
        durations[name].append(longest_gap)
    return [FaultOutages(name, tuple(values)) for name, values in sorted(durations.items())]


def longest_outages(result: RunResult) -> list[tuple[float, float]]:
    """Return the longest outages in chronological order, as (seconds into the run, duration) pairs."""
    gaps = _find_gaps(_grant_times(result.history), result.started_at, result.healed_at)
    return sorted((start - result.started_at, duration) for duration, start in sorted(gaps)[-LONGEST_OUTAGES_COUNT:])


def _grant_times(history: list[Record]) -> list[float]:
    return sorted(acquire.returned for acquire in select(history, Acquire) if acquire.token)


def _merge_overlapping(faults: list[Fault]) -> list[tuple[str, float, float]]:
    """Return the (name, start, end) of each fault, with overlapping faults merged into one."""
    spans: list[tuple[str, float, float]] = []
    for fault in faults:
        if spans and fault.began < spans[-1][2]:
            spans[-1] = (OVERLAPPING, spans[-1][1], max(spans[-1][2], fault.ended))
        else:
            spans.append((fault.what, fault.began, fault.ended))
    return spans


def _find_gaps(grant_times: list[float], start: float, end: float) -> list[tuple[float, float]]:
    """Return the (duration, start) of every gap between grants within an interval."""
    inside = grant_times[bisect_left(grant_times, start) : bisect_right(grant_times, end)]
    return [(later - earlier, earlier) for earlier, later in pairwise([start, *inside, max(end, start)])]


def latencies_by_request(history: list[Record]) -> dict[str, tuple[float, ...]]:
    """Return latencies in seconds by type of request, excluding requests during which the client was paused."""
    pauses = defaultdict(list)
    for fault in select(history, Fault):
        if fault.what == PAUSE_CLIENT:
            pauses[CLIENT_PREFIX + fault.node].append(fault)

    def was_paused(request: Acquire | Release) -> bool:
        return any(pause.began < request.returned and request.called < pause.ended for pause in pauses[request.client])

    def latencies(requests: Iterable[Acquire | Release]) -> tuple[float, ...]:
        return tuple(request.returned - request.called for request in requests if not was_paused(request))

    probes = [acquire for acquire in select(history, Acquire) if acquire.token and is_probe(acquire.wanted[0].path)]
    return {"acquire a free lease": latencies(probes), "release a lease": latencies(select(history, Release))}
