"""Keeps one use of the service from taking the room that the others need (P10 in docs/guarantees.md).

Marks pile up over days of ordinary traffic, and share their limits with leases. So the uses are ranked, and each may
exceed a limit by as much as the lower ranks take of it, up to its reserve. No use alone gets more than the limit.
"""

from collections.abc import Sequence
from typing import Final

from .. import limits
from ..wire.commands import Claim
from ..wire.resources import COUNT
from .records import MarkRecord

PERMITS, DONE_MARKS, JOB_STARTS, LEASES = range(4)
"""The ranks. A claim that waits for a permit counts as one. `LEASES` includes whatever else their holders need, such as
sessions and registers."""

_RESERVES: Final = (0, 1, 2, 2)
"""The reserve of each rank, in multiples of the limit divided by `RESERVE_DIVISOR`."""


def rank_operation(operation: object) -> int:
    if not (isinstance(operation, Claim) and operation.mark_ms):
        return LEASES
    return DONE_MARKS if operation.once else PERMITS if operation.resources[0].mode == COUNT else JOB_STARTS


def rank_mark(mark: MarkRecord) -> int:
    return PERMITS if mark.units else JOB_STARTS if mark.session else DONE_MARKS


def add_reserve(limit: int, rank: int, used_by_rank: Sequence[int]) -> int:
    """Return the total usage up to which a rank is admitted. A reserve is rounded up, so a small quota has one too."""
    return limit + min(sum(used_by_rank[:rank]), _RESERVES[rank] * -(-limit // limits.RESERVE_DIVISOR))
