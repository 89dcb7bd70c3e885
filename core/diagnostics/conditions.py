"""The conditions that a node or cluster can report.

`diagnosis.py` derives them; docs/operations/conditions.md lists them.
"""

import enum
from collections.abc import Iterable, Sequence
from typing import Final

from ..wire.requests import Condition
from ..wire.results import truncate_detail

FAULT: Final = "fault"
"""Something is broken, such as a node, an address, a disk or a clock."""

WARNING: Final = "warning"
"""Everything works, but something is likely to fail later or could not be checked."""


class ConditionKind(enum.StrEnum):
    """Condition names in display order: faults before warnings, and causes before their effects."""

    NO_RESPONSE = enum.auto()
    TWO_CLUSTERS = enum.auto()
    DIVERGED = enum.auto()
    DUPLICATE_MEMBER = enum.auto()
    ROLE_UNRESPONSIVE = enum.auto()
    WAITING_FOR_INIT = enum.auto()
    WAITING_FOR_ADMISSION = enum.auto()
    INCARNATION_MISMATCH = enum.auto()
    NO_MAJORITY = enum.auto()
    NO_LEADER = enum.auto()
    MEMBER_DOWN = enum.auto()
    STATE_FULL = enum.auto()
    DISK_FULL = enum.auto()
    DISK_TOO_SLOW = enum.auto()
    DESCRIPTORS_EXHAUSTED = enum.auto()

    STARTING = enum.auto()
    INSTALLING = enum.auto()
    JOINING = enum.auto()
    REMOVED = enum.auto()
    PAUSED_AFTER_RESTORE = enum.auto()
    NO_FAULT_TOLERANCE = enum.auto()
    LEADER_MISMATCH = enum.auto()
    NEW_LEADER = enum.auto()
    CATCHING_UP = enum.auto()
    OVERLOADED = enum.auto()
    EXPIRY_LAGGING = enum.auto()
    QUOTA_REACHED = enum.auto()
    ADDRESS_MISMATCH = enum.auto()
    STATE_NEARLY_FULL = enum.auto()
    WAL_GROWING = enum.auto()
    DISK_LOW = enum.auto()
    DISK_SLOW = enum.auto()
    DESCRIPTORS_LOW = enum.auto()

    @property
    def level(self) -> str:
        """`FAULT` or `WARNING`."""
        return FAULT if _RANK[self] < _RANK[ConditionKind.STARTING] else WARNING

    def create(self, node: int, cause: str, remedy: str) -> Condition:
        """Create a condition of this kind for `node`, or for the whole cluster if `node` is 0."""
        return Condition(self.value, self.level, node, truncate_detail(cause), truncate_detail(remedy))


_RANK: Final[dict[str, int]] = {kind: rank for rank, kind in enumerate(ConditionKind)}

_NOT_READY: Final = (
    ConditionKind.STARTING,
    ConditionKind.ROLE_UNRESPONSIVE,
    ConditionKind.WAITING_FOR_INIT,
    ConditionKind.WAITING_FOR_ADMISSION,
    ConditionKind.INSTALLING,
    ConditionKind.JOINING,
    ConditionKind.REMOVED,
    ConditionKind.NO_MAJORITY,
    ConditionKind.NO_LEADER,
    ConditionKind.NEW_LEADER,
    ConditionKind.CATCHING_UP,
)


def prevents_readiness(condition: Condition) -> bool:
    """Return whether this condition makes the node that reports it not ready.

    Other conditions must not affect readiness: an orchestrator would take the node out of service, which would not fix
    a problem such as a bad disk.
    """
    return condition.name in _NOT_READY


def sort_by_severity(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Sort conditions into display order. Unknown ones from a later release come last within their level."""
    return tuple(sorted(conditions, key=lambda item: (item.level != FAULT, _RANK.get(item.name, len(_RANK)))))


def find_condition(conditions: Iterable[Condition], *kinds: ConditionKind) -> Condition | None:
    """Return the first condition of any of the given kinds."""
    return next((condition for condition in conditions if condition.name in kinds), None)


def find_outage(conditions: Sequence[Condition], *, leader: int) -> Condition | None:
    """Return the condition that explains why the cluster cannot serve requests, or None if it can."""
    outage = find_condition(
        conditions,
        ConditionKind.NO_RESPONSE,
        ConditionKind.TWO_CLUSTERS,
        ConditionKind.NO_MAJORITY,
        ConditionKind.NO_LEADER,
    )
    if outage is None and not leader:  # none of the responding nodes is a member
        return find_condition(
            conditions,
            ConditionKind.WAITING_FOR_INIT,
            ConditionKind.WAITING_FOR_ADMISSION,
            ConditionKind.JOINING,
            ConditionKind.REMOVED,
        )
    return outage
