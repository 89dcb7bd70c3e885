"""The clocks, disks and file descriptors of the nodes."""

from typing import Final

from ....client.status import NodeStatus
from ....core import limits
from ....core.diagnostics.capacity import format_size
from ....core.diagnostics.conditions import FAULT, WARNING, Kind, first_of
from ...output import short
from .model import GOOD, Cluster, Finding

CLOCK_RATE_PPM: Final = 2 * limits.CLOCK_RATE_DRIFT_PPM
"""Two clocks may differ by twice what each may be off. Beyond that a lease can end early, or be granted too soon."""

WALL_CLOCK_MS: Final = 1_000
"""Events and logs show wall clocks. With a larger difference their order misleads. Leases do not depend on it."""


def clocks(cluster: Cluster) -> list[Finding]:
    """Compare the clocks of the nodes with those of this machine, as exactly as the way there and back allows."""
    earlier = {node.endpoint: node for node in cluster.seen.earlier if node.answer is not None}
    rates, walls = {}, {}
    for node in cluster.answered:
        assert node.answer is not None
        wall_ms = node.answer.counter("wall_clock_ms")
        if wall_ms:
            ahead = [wall_ms - (at + cluster.seen.wall_ns) // 1_000_000 for at in (node.answered_ns, node.asked_ns)]
            walls[node.answer.node] = _outside(ahead[0], ahead[1], WALL_CLOCK_MS)
        if node.endpoint in earlier:
            rates[node.answer.node] = _rate(earlier[node.endpoint], node)
    found = []
    for number, ppm in _or_here(rates, 2 * CLOCK_RATE_PPM).items():
        text = f"the clock of {_machine(number)} runs {abs(ppm) / 10_000:.2g} % too {'fast' if ppm > 0 else 'slow'}"
        remedy = "repair its clock source; until then leases can end early, or be held by two"
        found.append(Finding(FAULT, "clocks", text, remedy, number))
    for number, ahead_ms in _or_here(walls, 2 * WALL_CLOCK_MS).items():
        text = f"the wall clock of {_machine(number)} is {short(abs(ahead_ms) / 1000)} {_direction(ahead_ms)}"
        remedy = "let NTP set it; leases do not depend on it, but the times of events and logs do"
        found.append(Finding(WARNING, "clocks", text, remedy, number))
    if found or not walls:
        return found
    return [Finding(GOOD, "clocks", "the clocks of the nodes agree with the one of this machine")]


def _rate(before: NodeStatus, after: NodeStatus) -> float:
    """Return by how many ppm a node's clock certainly runs faster than the one here; 0: it may run at the same rate."""
    assert before.answer is not None
    assert after.answer is not None
    ran_ns = 1_000 * (after.answer.counter("uptime_us") - before.answer.counter("uptime_us"))
    longest, shortest = after.answered_ns - before.asked_ns, after.asked_ns - before.answered_ns
    if ran_ns <= 0 or shortest <= 0:  # the node was started again, or does not report its clock
        return 0
    return _outside((ran_ns / longest - 1) * 1e6, (ran_ns / shortest - 1) * 1e6, CLOCK_RATE_PPM)


def _outside(low: float, high: float, allowed: float) -> float:
    """Return the value between `low` and `high` that is closest to 0, or 0 if that is allowed."""
    nearest = 0 if low <= 0 <= high else min(low, high, key=abs)
    return nearest if abs(nearest) > allowed else 0


def _or_here(off: dict[int, float], alike: float) -> dict[int, float]:
    """Return which clocks are off. If all nodes are off alike, it is the clock of this machine: number 0."""
    values = list(off.values())
    if len(values) > 1 and all(values) and max(values) - min(values) <= alike:
        return {0: -values[0]}
    return {number: value for number, value in off.items() if value}


def _machine(number: int) -> str:
    return f"node {number}" if number else "this machine"


def _direction(ahead_ms: float) -> str:
    return "fast" if ahead_ms > 0 else "slow"


def disks(cluster: Cluster) -> list[Finding]:
    """Say how fast and how full the disks are, unless a condition is about that."""
    found = []
    times_us = [took_us for answer in cluster.answers.values() if (took_us := answer.counter("journal_commit_us"))]
    if times_us and not first_of(cluster.conditions, Kind.DISK_SLOW, Kind.DISK_TOO_SLOW, Kind.ROLE_UNRESPONSIVE):
        found.append(Finding(GOOD, "disks", f"writes to the journals take {_span(times_us)}"))
    free = [left for answer in cluster.answers.values() if (left := answer.counter("disk_free_bytes"))]
    if free and not first_of(cluster.conditions, Kind.DISK_LOW, Kind.DISK_FULL):
        found.append(Finding(GOOD, "disks", f"the disks have {format_size(min(free))} or more left"))
    return found


def descriptors(cluster: Cluster) -> list[Finding]:
    known = any(answer.counter("descriptors_max") for answer in cluster.answers.values())
    if not known or first_of(cluster.conditions, Kind.NO_DESCRIPTORS, Kind.FEW_DESCRIPTORS):
        return []
    return [Finding(GOOD, "descriptors", "every node can take more clients")]


def _span(times_us: list[int]) -> str:
    """Return the shortest and the longest of some times.

    >>> _span([2_000, 9_000]), _span([2_000])
    ('2ms to 9ms', '2ms')
    """
    return " to ".join(dict.fromkeys(short(each / 1e6) for each in (min(times_us), max(times_us))))
