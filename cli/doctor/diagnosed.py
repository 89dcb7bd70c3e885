"""Turns the conditions of a cluster into findings."""

from typing import Final

from ...core.conditions import FAULT, WARNING, Kind
from .seen import Cluster, Finding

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
