"""Checks the nodes' clocks, disks and file descriptors."""

from typing import Final

from ....core import limits
from ....core.diagnostics.capacity import format_size
from ....core.diagnostics.conditions import FAULT, WARNING, ConditionKind, find_condition
from ....transport.local.session_files import SECOND_NODE_REMEDY, SECOND_NODE_RISK
from ...durations import format_duration
from ..status import NodeStatus
from .model import GOOD, TOKENS, Finding, ProbedCluster

DRIFT_PPM_MAX: Final = 2 * limits.CLOCK_RATE_DRIFT_PPM
"""Twice the per-clock limit, because two clocks can drift in opposite directions. Beyond this bound, a lease can expire
early or be granted too soon."""

SKEW_MS_MAX: Final = 1_000
"""Wall-clock skew above this makes events and log lines appear out of order. Leases are not affected."""


def check_clocks(cluster: ProbedCluster) -> list[Finding]:
    """Compare each node's clocks with the local ones, as precisely as the round-trip time allows."""
    earlier_samples = {
        (node.endpoint, node.origin): node for node in cluster.probe.earlier if node.response is not None
    }
    drifts, skews = {}, {}
    for node in cluster.nodes:
        assert node.response is not None
        if wall_ms := node.response.counter("wall_clock_ms"):
            low, high = [wall_ms - (ns + cluster.probe.wall_ns) // 1_000_000 for ns in (node.received_ns, node.sent_ns)]
            skews[node.response.node] = _significant_error(low, high, SKEW_MS_MAX)
        if earlier := earlier_samples.get((node.endpoint, node.origin)):
            drifts[node.response.node] = _measure_drift(earlier, node)
    findings = []
    for node_id, ppm in _find_faulty_clocks(drifts, 2 * DRIFT_PPM_MAX).items():
        text = f"the clock of {_format_machine(node_id)} runs {abs(ppm) / 10_000:.2g}% too {_format_direction(ppm)}"
        remedy = "fix its clock source; until then, leases can expire early or have two holders"
        findings.append(Finding(FAULT, "clocks", text, remedy, node_id))
    for node_id, ms in _find_faulty_clocks(skews, 2 * SKEW_MS_MAX).items():
        text = (
            f"the wall clock of {_format_machine(node_id)} is {format_duration(abs(ms) / 1000)} {_format_direction(ms)}"
        )
        remedy = "synchronize it with NTP; leases are not affected, but event and log timestamps are"
        if node_id and ms > 0 and len(cluster.members) == 1:
            remedy += ", and its fencing tokens jump ahead for good at the first grant after a start"
        findings.append(Finding(WARNING, "clocks", text, remedy, node_id))
    if findings or not skews:
        return findings
    return [Finding(GOOD, "clocks", "the nodes' clocks agree with this machine's")]


def check_tokens(cluster: ProbedCluster) -> list[Finding]:
    """Report tokens that a fast clock has pushed ahead. Beyond `CLOCK_TOKEN_MAX`, they come from `--tokens-above`."""
    leads_ms = [
        node.response.last_token // limits.RESTORE_COUNTER_PER_MS - (node.received_ns + cluster.probe.wall_ns) // 10**6
        for node in cluster.nodes
        if node.response is not None and node.response.last_token <= limits.CLOCK_TOKEN_MAX
    ]
    if (lead_ms := max(leads_ms, default=0)) <= SKEW_MS_MAX:
        return []
    text = (
        f"the fencing tokens are {format_duration(lead_ms / 1000)} ahead of this machine's clock, so a backup from "
        "before they jumped would restore lower ones"
    )
    remedy = (
        "unless you chose them with --tokens-above, correct any wrong clock, and take a new backup. Until the clock "
        "catches up, restore no backup from before the jump or the last restore, and revert to no snapshot"
    )
    return [Finding(WARNING, TOKENS, text, remedy)]


def _measure_drift(before: NodeStatus, after: NodeStatus) -> float:
    """Return a node's drift from the local clock in ppm (positive if fast), or 0 if it is within tolerance.

    The result is the smallest drift that is consistent with the two samples.
    """
    assert before.response is not None
    assert after.response is not None
    elapsed_ns = 1_000 * (after.response.counter("uptime_us") - before.response.counter("uptime_us"))
    longest, shortest = after.received_ns - before.sent_ns, after.sent_ns - before.received_ns
    if elapsed_ns <= 0 or shortest <= 0:  # the node restarted, or does not report its uptime
        return 0
    return _significant_error((elapsed_ns / longest - 1) * 1e6, (elapsed_ns / shortest - 1) * 1e6, DRIFT_PPM_MAX)


def _significant_error(low: float, high: float, tolerance: float) -> float:
    """Return the value in [low, high] that is closest to 0, or 0 if that value is within `tolerance`."""
    nearest = 0 if low <= 0 <= high else min(low, high, key=abs)
    return nearest if abs(nearest) > tolerance else 0


def _find_faulty_clocks(errors: dict[int, float], tolerance: float) -> dict[int, float]:
    """Return the nonzero clock errors by node ID. If all nodes are equally far off, blame the local clock (ID 0)."""
    values = list(errors.values())
    if len(values) > 1 and all(values) and max(values) - min(values) <= tolerance:
        return {0: -values[0]}
    return {node_id: error for node_id, error in errors.items() if error}


def _format_machine(node_id: int) -> str:
    return f"node {node_id}" if node_id else "this machine"


def _format_direction(error: float) -> str:
    return "fast" if error > 0 else "slow"


def check_disks(cluster: ProbedCluster) -> list[Finding]:
    """Report write latency and free space, unless a condition already covers them."""
    findings = []
    latencies_us = [us for status in cluster.statuses.values() if (us := status.counter("journal_commit_us"))]
    if latencies_us and not find_condition(
        cluster.conditions, ConditionKind.DISK_SLOW, ConditionKind.DISK_TOO_SLOW, ConditionKind.ROLE_UNRESPONSIVE
    ):
        findings.append(Finding(GOOD, "disks", f"journal writes take {_format_range(latencies_us)}"))
    free_bytes = [size for status in cluster.statuses.values() if (size := status.counter("disk_free_bytes"))]
    if free_bytes and not find_condition(cluster.conditions, ConditionKind.DISK_LOW, ConditionKind.DISK_FULL):
        findings.append(Finding(GOOD, "disks", f"every disk has at least {format_size(min(free_bytes))} free"))
    return findings


def check_file_system(cluster: ProbedCluster) -> list[Finding]:
    if not (cause := cluster.probe.unreliable_locks):
        return []
    return [Finding(WARNING, "disks", f"{cause}, so {SECOND_NODE_RISK}", SECOND_NODE_REMEDY)]


def check_descriptors(cluster: ProbedCluster) -> list[Finding]:
    is_reported = any(status.counter("descriptors_max") for status in cluster.statuses.values())
    if not is_reported or find_condition(
        cluster.conditions, ConditionKind.DESCRIPTORS_EXHAUSTED, ConditionKind.DESCRIPTORS_LOW
    ):
        return []
    return [Finding(GOOD, "descriptors", "every node can accept more clients")]


def _format_range(durations_us: list[int]) -> str:
    """Format the range from the shortest to the longest duration.

    >>> _format_range([2_000, 9_000]), _format_range([2_000])
    ('2ms to 9ms', '2ms')
    """
    return " to ".join(dict.fromkeys(format_duration(us / 1e6) for us in (min(durations_us), max(durations_us))))
