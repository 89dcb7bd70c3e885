"""What `lessor doctor` concludes from what it saw: pure functions."""

from collections.abc import Callable
from typing import Final

from ....core.diagnostics.conditions import FAULT, WARNING, Kind
from . import connectivity, consensus, hosts
from .model import LEVELS, Cluster, Finding, Seen

_KINDS: Final = {
    "members": (Kind.WAITING_FOR_INIT, Kind.WAITING_FOR_ADMISSION, Kind.REMOVED, Kind.MEMBER_DOWN),
    "identity": (Kind.DISOWNED,),
    "leader": (Kind.NO_MAJORITY, Kind.NO_LEADER, Kind.NO_SPARE, Kind.LEADER_DIFFERS, Kind.NEW_LEADER),
    "peers": (Kind.ADDRESS_DIFFERS,),
    "progress": (Kind.CATCHING_UP, Kind.CLOSED_AFTER_RESTORE, Kind.STATE_FULL, Kind.STATE_NEARLY_FULL),
    "disks": (Kind.DISK_FULL, Kind.DISK_LOW, Kind.DISK_TOO_SLOW, Kind.DISK_SLOW, Kind.WAL_GROWING),
    "descriptors": (Kind.NO_DESCRIPTORS, Kind.FEW_DESCRIPTORS),
}
_CHECKS: Final[dict[str, str]] = {kind: check for check, kinds in _KINDS.items() for kind in kinds}
"""The check that each condition belongs to. All others, also those of a later release, belong to "nodes"."""


def conditions(cluster: Cluster) -> list[Finding]:
    """Return a finding for each condition, except for a member whose address the check of the endpoints explains."""
    explained = {cluster.number_at(node.endpoint) for node in cluster.seen.nodes if node not in cluster.answered}
    return [
        Finding(
            FAULT if each.level == FAULT else WARNING,
            _CHECKS.get(each.name, "nodes"),
            each.cause,
            each.remedy,
            each.node,
            condition=each.name,
        )
        for each in cluster.conditions
        if not (each.name == Kind.MEMBER_DOWN and each.node in explained)
    ]


CHECKS: Final[tuple[Callable[[Cluster], list[Finding]], ...]] = (
    connectivity.endpoints,
    connectivity.identity,
    conditions,
    consensus.leader,
    consensus.peers,
    connectivity.feed,
    consensus.releases,
    consensus.progress,
    hosts.clocks,
    hosts.disks,
    hosts.descriptors,
)


def findings(seen: Seen) -> list[Finding]:
    """Return everything that is worth a line, the worst first."""
    cluster = Cluster(seen)
    found = [finding for check in CHECKS for finding in check(cluster)]
    return sorted(found, key=lambda finding: LEVELS.index(finding.level))
