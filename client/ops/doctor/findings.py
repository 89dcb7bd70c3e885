"""Turns a probe result into findings. All checks are pure functions."""

from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import Any, Final

from ....core.diagnostics.conditions import FAULT, WARNING, ConditionKind
from . import addresses, connectivity, consensus, hosts, names, quotas, work
from .model import LEVELS, Finding, ProbedCluster, ProbeResult

_KINDS_BY_CHECK: Final = {
    "members": (
        ConditionKind.WAITING_FOR_INIT,
        ConditionKind.WAITING_FOR_ADMISSION,
        ConditionKind.JOINING,
        ConditionKind.REMOVED,
        ConditionKind.MEMBER_DOWN,
    ),
    "identity": (ConditionKind.INCARNATION_MISMATCH,),
    "leader": (
        ConditionKind.NO_MAJORITY,
        ConditionKind.NO_LEADER,
        ConditionKind.NO_FAULT_TOLERANCE,
        ConditionKind.LEADER_MISMATCH,
        ConditionKind.NEW_LEADER,
    ),
    "peers": (ConditionKind.ADDRESS_MISMATCH,),
    "progress": (
        ConditionKind.INSTALLING,
        ConditionKind.CATCHING_UP,
        ConditionKind.PAUSED_AFTER_RESTORE,
        ConditionKind.STATE_FULL,
        ConditionKind.STATE_NEARLY_FULL,
    ),
    "disks": (
        ConditionKind.DISK_FULL,
        ConditionKind.DISK_LOW,
        ConditionKind.DISK_TOO_SLOW,
        ConditionKind.DISK_SLOW,
        ConditionKind.WAL_GROWING,
    ),
    "descriptors": (ConditionKind.DESCRIPTORS_EXHAUSTED, ConditionKind.DESCRIPTORS_LOW),
}
_CHECK_BY_KIND: Final[dict[str, str]] = {kind: check for check, kinds in _KINDS_BY_CHECK.items() for kind in kinds}
"""Conditions that are not listed here, including those from newer releases, are reported under "nodes"."""


def check_conditions(cluster: ProbedCluster) -> list[Finding]:
    """Report each condition, except MEMBER_DOWN for members that the endpoint check already covers."""
    covered = {cluster.node_id_at(node.endpoint) for node in cluster.probe.nodes if node not in cluster.nodes}
    return [
        Finding(
            FAULT if condition.level == FAULT else WARNING,
            _CHECK_BY_KIND.get(condition.name, "nodes"),
            condition.cause,
            condition.remedy,
            condition.node,
            condition=condition.name,
        )
        for condition in cluster.conditions
        if not (condition.name == ConditionKind.MEMBER_DOWN and condition.node in covered)
    ]


CHECKS: Final[tuple[Callable[[ProbedCluster], list[Finding]], ...]] = (
    addresses.check_misplaced_nodes,
    connectivity.check_endpoints,
    connectivity.check_listening,
    connectivity.check_identity,
    connectivity.check_security,
    check_conditions,
    consensus.check_leader,
    consensus.check_peers,
    connectivity.check_feeds,
    consensus.check_releases,
    consensus.check_settings,
    consensus.check_progress,
    hosts.check_clocks,
    hosts.check_tokens,
    hosts.check_disks,
    hosts.check_file_system,
    hosts.check_descriptors,
    names.check_names,
    quotas.check_quotas,
    work.check_work,
)


def run_checks(probe: ProbeResult) -> list[Finding]:
    """Run every check and return the findings, most severe first."""
    cluster = ProbedCluster(probe)
    results = [finding for check in CHECKS for finding in check(cluster)]
    if addresses.is_cut_off(cluster):  # the outage then names the cause of the unreachable endpoints, too
        results.sort(key=lambda finding: finding.condition not in (ConditionKind.NO_MAJORITY, ConditionKind.NO_LEADER))
    return sorted(results, key=lambda finding: LEVELS.index(finding.level))


def serialize_findings(findings: Sequence[Finding]) -> dict[str, Any]:
    """Return the JSON form of a report, in which empty fields are null."""
    faults, warnings = [sum(finding.level == level for finding in findings) for level in (FAULT, WARNING)]
    return {
        "healthy": not faults,
        "faults": faults,
        "warnings": warnings,
        "findings": [{name: value or None for name, value in asdict(finding).items()} for finding in findings],
    }
