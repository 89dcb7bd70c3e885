"""The promises about the results of `once` (P15), as in `mark_rules`.

A result is part of a `Mark`, so those rules already check that it is set with its mark, lasts, and is restored.
"""

from collections.abc import Iterator

from lessor.core import limits
from lessor.core.state.quotas.size import record_bytes, reply_bytes
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import versions
from lessor.core.wire.access import Right
from lessor.core.wire.commands import ReadResult
from lessor.core.wire.resources import MARKER_SUFFIX
from lessor.core.wire.results import Completed, Failed, NotHeld, StoredResult

from .mark_steps import Mark, Moment, Step


def expect_result(query: ReadResult, fingerprint: bytes, result: bytes) -> StoredResult:
    if len({query.fingerprint, fingerprint} - {b""}) > 1:
        return StoredResult(False, 0, b"")
    return StoredResult(True, len(result), result * (len(result) <= query.bytes_max))


def check_results(step: Step) -> Iterator[str]:
    if step.after.has_cached_result:
        yield "a session has cached a result"
    if isinstance(step.result, Completed):
        yield from _check_space(step)
    elif isinstance(step.operation, ReadResult) and not isinstance(step.result, Failed):
        yield from _check_read(step, step.operation)


def _check_space(step: Step) -> Iterator[str]:
    """A result is stored exactly if it fits without any reserve, beside the permits that are not exempt."""
    after, size = step.after, len(step.command.operation.data)
    (mark,) = [mark for token, mark in after.marks.items() if token not in step.before.marks and not mark.units]
    quota, reply = after.byte_quotas.get(mark.owner, 0), reply_bytes(step.result)
    used = after.bytes_by_owner.get(mark.owner, 0) - reply * (after.session_owners[step.command.session] == mark.owner)
    total = after.total_bytes - reply - _count_exempt(after, mark, limits.STATE_BYTES_MAX, "")
    used -= _count_exempt(after, mark, quota, mark.owner)
    is_full = total - len(mark.result) >= limits.STATE_BYTES_MAX
    fits = not (size and (is_full or 0 < quota < used - len(mark.result) + size))
    if fits == bool(step.result.refusals):
        yield f"a result that {'fits' if fits else 'does not fit'} got {step.result}"


def _count_exempt(moment: Moment, new: Mark, limit: int, owner: str) -> int:
    """Return the bytes of permits that do not count against the limit of a key, or of the cluster."""
    results = sum(len(mark.result) for mark in moment.marks.values() if mark is not new and owner in ("", mark.owner))
    permits = sum(
        record_bytes(each) - len(each.data) * (type(each) is ClaimRecord)
        for each in moment.permits
        if owner in ("", each.owner)
    )
    return min(results, permits, max(limit // 20, 4096)) if moment.version >= versions.PERMIT_RESERVE else 0


def _check_read(step: Step, query: ReadResult) -> Iterator[str]:
    """Only a key that may hold the name gets a response, which describes its current mark."""
    rule, path = step.after.rules.get(step.owner), query.path
    paths = path, (*path[:-1], *[last.removesuffix(MARKER_SUFFIX) for last in path[-1:]])
    grants = [
        g for g in (rule.grants if rule else ()) if g.right >= Right.HOLD and g.namespace in ("", query.namespace)
    ]
    if step.owner and not any(each[: len(grant.path)] == grant.path for grant in grants for each in paths):
        yield f"key {step.owner!r} has read {path} without the right to hold it"
    marks = [m for m in step.after.list_current_marks().values() if m.name == (query.namespace, path) and not m.units]
    expected = expect_result(query, marks[0].fingerprint, marks[0].result) if marks else NotHeld()
    if step.result != expected:
        yield f"{query} got {step.result} instead of {expected}"
