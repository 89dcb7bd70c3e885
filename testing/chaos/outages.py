"""The longest times without a grant, for each kind of fault and in the whole run, and the times that requests took."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from .history import Acquire, Fault, Record, Release, of_kind
from .names import CLIENT, PAUSE, is_probe
from .runner import Outcome

MIXED: Final = "several at once"
LONGEST: Final = 5
"""How many times without a grant are shown of a run that caused no fault in a node."""


@dataclass(frozen=True, slots=True)
class Outage:
    """The longest times without a grant, in seconds, of one kind of fault."""

    fault: str
    times: tuple[float, ...]

    @property
    def median(self) -> float:
        """The median."""
        return percentile(self.times, 0.5)

    @property
    def longest(self) -> float:
        """The longest time."""
        return max(self.times)


def percentile(values: tuple[float, ...], share: float) -> float:
    """Return the smallest value that this share of the values does not exceed.

    >>> percentile((3.0, 1.0, 2.0), 0.5), percentile((3.0, 1.0, 2.0), 0.99)
    (2.0, 3.0)
    """
    return sorted(values)[max(0, -int(-len(values) * share // 1) - 1)] if values else 0.0


def outages(history: list[Record]) -> list[Outage]:
    """Return the longest time without a grant in each fault, by the kind of fault.

    There are none if the run caused no fault in a node: what its user has done to them is not known.
    """
    faults = sorted(of_kind(history, Fault), key=lambda fault: fault.began)
    if all(fault.what == PAUSE for fault in faults):
        return []
    grants, spans = _grants(history), _spans(faults)
    found: dict[str, list[float]] = defaultdict(list)
    # the next fault starts only when all nodes follow a leader again
    next_starts = [began for _, began, _ in spans[1:]] + [grants[-1] if grants else 0.0]
    for (what, began, ended), next_began in zip(spans, next_starts, strict=False):
        longest, _ = max(_times_between(grants, began, max(next_began, ended)))
        found[what].append(longest)
    return [Outage(what, tuple(times)) for what, times in sorted(found.items())]


def longest_times(outcome: Outcome) -> list[tuple[float, float]]:
    """Return the longest times without a grant, in order: after how many seconds each began, and how long it was."""
    times = _times_between(_grants(outcome.history), outcome.began, outcome.healed)
    return sorted((since - outcome.began, seconds) for seconds, since in sorted(times)[-LONGEST:])


def _grants(history: list[Record]) -> list[float]:
    """Return when leases were granted, in order."""
    return sorted(acquire.returned for acquire in of_kind(history, Acquire) if acquire.token)


def _spans(faults: list[Fault]) -> list[tuple[str, float, float]]:
    """Return the faults with their times. Overlapping faults count as one."""
    spans: list[tuple[str, float, float]] = []
    for fault in faults:
        if spans and fault.began < spans[-1][2]:
            spans[-1] = (MIXED, spans[-1][1], max(spans[-1][2], fault.ended))
        else:
            spans.append((fault.what, fault.began, fault.ended))
    return spans


def _times_between(grants: list[float], began: float, ended: float) -> list[tuple[float, float]]:
    """Return each time between two grants in this span, in seconds, and when it began."""
    inside = grants[bisect_left(grants, began) : bisect_right(grants, ended)]
    return [(later - earlier, earlier) for earlier, later in pairwise([began, *inside, max(ended, began)])]


def latencies(history: list[Record]) -> dict[str, tuple[float, ...]]:
    """Return the times of answered requests in seconds, by the kind of request. Paused clients do not count."""
    pauses = defaultdict(list)
    for fault in of_kind(history, Fault):
        if fault.what == PAUSE:
            pauses[CLIENT + fault.node].append(fault)

    def times(requests: Iterable[Acquire | Release]) -> tuple[float, ...]:
        return tuple(
            each.returned - each.called
            for each in requests
            if not any(pause.began < each.returned and each.called < pause.ended for pause in pauses[each.client])
        )

    free = [each for each in of_kind(history, Acquire) if each.token and is_probe(each.wanted[0].path)]
    return {"acquire a free lease": times(free), "release a lease": times(of_kind(history, Release))}
