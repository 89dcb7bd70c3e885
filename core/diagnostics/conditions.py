"""The conditions that a node or a cluster can be in. `diagnosis.py` derives them, and docs/conditions.md lists them."""

import enum
from collections.abc import Iterable, Sequence
from typing import Final

from ..wire.requests import Condition
from ..wire.results import shortened

FAULT: Final = "fault"
"""Something is broken: a node, an address, a disk, a clock."""

WARNING: Final = "warning"
"""Everything works, but something is likely to fail later, or could not be checked."""


class Kind(enum.StrEnum):
    """The name of a condition. They are in the order of display: faults first, and a cause before its effects."""

    NO_RESPONSE = enum.auto()
    TWO_CLUSTERS = enum.auto()
    ROLE_UNRESPONSIVE = enum.auto()
    WAITING_FOR_INIT = enum.auto()
    WAITING_FOR_ADMISSION = enum.auto()
    DISOWNED = enum.auto()
    NO_MAJORITY = enum.auto()
    NO_LEADER = enum.auto()
    MEMBER_DOWN = enum.auto()
    CLOSED_AFTER_RESTORE = enum.auto()
    STATE_FULL = enum.auto()
    DISK_FULL = enum.auto()
    DISK_TOO_SLOW = enum.auto()
    NO_DESCRIPTORS = enum.auto()

    STARTING = enum.auto()
    REMOVED = enum.auto()
    NO_SPARE = enum.auto()
    LEADER_DIFFERS = enum.auto()
    NEW_LEADER = enum.auto()
    CATCHING_UP = enum.auto()
    ADDRESS_DIFFERS = enum.auto()
    STATE_NEARLY_FULL = enum.auto()
    WAL_GROWING = enum.auto()
    DISK_LOW = enum.auto()
    DISK_SLOW = enum.auto()
    FEW_DESCRIPTORS = enum.auto()

    @property
    def level(self) -> str:
        """`FAULT` or `WARNING`."""
        return FAULT if _RANK[self] < _RANK[Kind.STARTING] else WARNING

    def of(self, node: int, cause: str, remedy: str) -> Condition:
        """Return this condition of a node, or of the whole cluster if `node` is 0."""
        return Condition(self.value, self.level, node, shortened(cause), shortened(remedy))


_RANK: Final[dict[str, int]] = {kind: rank for rank, kind in enumerate(Kind)}

_NOT_READY: Final = (
    Kind.STARTING,
    Kind.ROLE_UNRESPONSIVE,
    Kind.WAITING_FOR_INIT,
    Kind.WAITING_FOR_ADMISSION,
    Kind.REMOVED,
    Kind.NO_MAJORITY,
    Kind.NO_LEADER,
    Kind.NEW_LEADER,
    Kind.CATCHING_UP,
)


def prevents_readiness(condition: Condition) -> bool:
    """Return whether a node that reports this condition is not ready.

    Others must not count: an orchestrator takes a node that is not ready out of service, which repairs no disk.
    """
    return condition.name in _NOT_READY


def by_gravity(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Return the conditions in the order of display. Those of a later release come last within their level."""
    return tuple(sorted(conditions, key=lambda each: (each.level != FAULT, _RANK.get(each.name, len(_RANK)))))


def first_of(conditions: Iterable[Condition], *kinds: Kind) -> Condition | None:
    """Return the first condition of one of these kinds."""
    return next((condition for condition in conditions if condition.name in kinds), None)


def why_unavailable(conditions: Sequence[Condition], *, leader: int) -> Condition | None:
    """Return the condition of a cluster that explains why no request gets through, None if requests do."""
    outage = first_of(conditions, Kind.NO_RESPONSE, Kind.TWO_CLUSTERS, Kind.NO_MAJORITY, Kind.NO_LEADER)
    if outage is None and not leader:  # no member is among the nodes that answer
        return first_of(conditions, Kind.WAITING_FOR_INIT, Kind.WAITING_FOR_ADMISSION, Kind.REMOVED)
    return outage
