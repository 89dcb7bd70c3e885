"""Keeps one use of the service from taking the room that the others need (P10 in docs/reference/guarantees.md).

Marks pile up over days of ordinary traffic, and share their limits with leases. So the uses are ranked, and each may
exceed a limit by as much as the lower ranks take of it, up to its reserve. No use alone gets more than the limit.
"""

from collections.abc import Sequence

from ... import limits
from ...wire.commands import Claim, ClaimPermits, CompleteLate
from ...wire.resources import COUNT
from ..records import MarkRecord

PERMITS, DONE_MARKS, JOB_STARTS, LEASES = range(4)
"""The ranks. A claim that waits for a permit counts as one. `LEASES` includes whatever else their holders need, such as
sessions and registers."""

RESULTS = -1
"""The rank of a stored result, which has no reserve. To the higher ranks, its bytes count as those of permits."""


def rank_operation(operation: object) -> int:
    if isinstance(operation, CompleteLate):
        return rank_operation(operation.to_plain())
    if not (isinstance(operation, Claim | ClaimPermits) and operation.mark_ms):
        return LEASES
    return DONE_MARKS if operation.once else PERMITS if operation.resources[0].mode == COUNT else JOB_STARTS


def rank_mark(mark: MarkRecord) -> int:
    return PERMITS if mark.units else JOB_STARTS if mark.session else DONE_MARKS


def add_reserve(limit: int, rank: int, used_by_rank: Sequence[int]) -> int:
    """Return the total usage up to which a rank is admitted."""
    least = _size_reserve(limit, DONE_MARKS) + limits.JOB_RESERVE_MIN if rank > DONE_MARKS else 0
    return limit + min(sum(used_by_rank[:rank]), max(least, _size_reserve(limit, rank)))


def size_permit_reserve(limit: int, result_bytes: int) -> int:
    """Return how many bytes of permits are exempt from a limit, so that results cannot switch off rate limits.

    An ordinary reserve would not do: the marks of `once` rank higher, and keep coming after their results stop fitting.
    """
    return min(result_bytes, max(limit * limits.PERMIT_RESERVE_PERCENT // 100, limits.PERMIT_RESERVE_BYTES_MIN))


def _size_reserve(limit: int, rank: int) -> int:
    return (limit * limits.RESERVE_PERCENTS[rank] + 99) // 100  # rounded up, so that a small quota has one too
