"""Mutants of combined limits, adjusted costs and repeated refusals."""

from dataclasses import replace
from typing import Any, Final
from unittest import mock

from lessor.client.shared import refusals
from lessor.core.state.commands.marks import MarkCommands
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord, MarkRecord
from lessor.core.state.tables.marks import permit_queues
from lessor.core.state.tables.marks.counters import Counters
from lessor.core.state.tables.marks.index import Window
from lessor.core.state.tables.marks.table import Marks
from lessor.core.state.waiters.permits import PermitWaiters
from lessor.core.state.waiters.scheduler import Scheduler
from lessor.core.wire import causes
from lessor.core.wire.commands import AdjustPermit, Command

from ..marks.checkers import ExactWindows, LastingMarks, MarkQuotas
from ..marks.permits import CombinedLimits, ExactCounters, RepeatedRefusals
from .marks import Around, _wraps
from .waiting import PERMITS

COMBINED: Final = PERMITS | {"permits": 1, "think_ms": 1000}
"""The other workloads think for long, since they only cost time here."""
BACKLOG: Final = COMBINED | {"entry_work": 1, "command_work": 1}
QUOTAS: Final = COMBINED | {"permits": 2}
RETRIES: Final = COMBINED | {"loss": 0.1, "repeat": 0.2, "replay": 0.3}


# --- several limits --------------------------------------------------------------------------------------------------


@_wraps(MarkCommands, "_set", "a claim gets only its first permit", CombinedLimits, **COMBINED)
def _one_permit_given(set_marks: Around, self: MarkCommands, claim: ClaimRecord) -> Any:
    return set_marks(self, replace(claim, resources=claim.resources[:1]) if claim.windows_ms else claim)


@_wraps(PermitWaiters, "can_have_permit", "only the first limit is checked", ExactWindows, **COMBINED)
def _one_limit_checked(can_have: Around, self: PermitWaiters, claim: Any, number: int) -> Any:
    return can_have(self, replace(claim, resources=claim.resources[:1]), number)


@_wraps(Marks, "add", "all permits end with the shortest window", LastingMarks, **COMBINED)
def _one_window_for_all(add: Around, self: Marks, claim: ClaimRecord, resource: Any) -> Any:
    return add(self, replace(claim, windows_ms=()), resource)


@_wraps(PermitWaiters, "can_have_permit", "a claim for several permits ignores the queues", ExactWindows, **COMBINED)
def _combined_out_of_turn(can_have: Around, self: PermitWaiters, claim: Any, number: int) -> Any:
    return can_have(self, claim, 0 if claim.resources[1:] else number)


@_wraps(PermitWaiters, "_choose_queues", "two limits can pass a claim back and forth", CombinedLimits, **COMBINED)
def _combined_starves(choose: Around, self: PermitWaiters, claim: ClaimRecord) -> Any:
    return claim.queues if choose(self, claim) == claim.queues else choose(self, replace(claim, queues=0))


@_wraps(PermitWaiters, "_choose_queues", "a waiter holds up all its limits", CombinedLimits, **COMBINED)
def _waits_in_every_queue(_: Around, _self: PermitWaiters, claim: ClaimRecord) -> int:
    return 2 ** len(claim.resources) - 1


@_wraps(Window, "is_exhausted", "a long wait for one limit holds up another", CombinedLimits, **COMBINED)
def _never_gives_way(*_: Any) -> bool:
    return False


@_wraps(Window, "is_starving", "a claim gives way however often it is overtaken", CombinedLimits, **COMBINED)
def _always_gives_way(*_: Any) -> bool:
    return False


@_wraps(permit_queues, "_sort_by_rate", "the first limit counts as the strictest", CombinedLimits, **COMBINED)
def _limits_unsorted(sort: Around, claim: ClaimRecord) -> list[int]:
    return sorted(sort(claim))


@_wraps(PermitWaiters, "_review_queues", "a waiter stays in a queue that has room for it", ExactWindows, **COMBINED)
def _waiter_never_moves(*_: Any) -> bool:
    return False


@_wraps(Scheduler, "resume_grants", "a postponed waiter does not change queues", ExactWindows, **BACKLOG)
def _postponed_move_lost(resume: Around, self: Scheduler) -> None:
    with mock.patch.object(self.permits, "_review_queues", return_value=False):
        resume(self)


@_wraps(
    PermitWaiters,
    "_review_timeout",
    "a hopeless claim for several permits keeps its places",
    CombinedLimits,
    **COMBINED,
)
def _combined_never_hopeless(review: Around, self: PermitWaiters, claim: ClaimRecord) -> Any:
    return not claim.windows_ms and review(self, claim)


@_wraps(MarkCommands, "_check_count", "a waiter reserves no room for its permits", MarkQuotas, **COMBINED, marks=12)
def _permits_unreserved(check: Around, self: MarkCommands, claim: Any) -> Any:
    with mock.patch.object(self._marks.usage.cluster, "reserved", 0):
        return check(self, claim)


@_wraps(MarkCommands, "_throttle", "a refusal always names the first limit", ExactWindows, **COMBINED)
def _wrong_limit_blamed(throttle: Around, *args: Any) -> Any:
    return replace(throttle(*args), index=0)


@_wraps(
    MarkCommands, "_estimate_departure_ms", "`retry_after` overlooks a waiter's other limits", ExactWindows, **COMBINED
)
def _retry_ignores_other_limits(*_: Any) -> int:
    return 0


# --- the true cost ---------------------------------------------------------------------------------------------------


@_wraps(Marks, "resize", "a higher cost is ignored", CombinedLimits, **COMBINED)
def _cost_never_rises(resize: Around, self: Marks, permit: MarkRecord, units: int) -> None:
    if units < permit.units:
        resize(self, permit, units)


@_wraps(MarkCommands, "_resize_permit", "a lower cost wakes no waiter", ExactWindows, **COMBINED)
def _lower_cost_wakes_nobody(resize: Around, self: MarkCommands, permit: MarkRecord, units: int) -> None:
    if units < permit.units:
        self._claims.marks.resize(permit, units)
    else:
        resize(self, permit, units)


@_wraps(MarkCommands, "adjust", "a cost of 0 does not give the permit back", CombinedLimits, **COMBINED)
def _permit_not_returned(adjust: Around, self: MarkCommands, operation: AdjustPermit) -> Any:
    return adjust(
        self, replace(operation, units=operation.units or self._marks.by_token.get(operation.token, operation).units)
    )


@_wraps(MarkCommands, "adjust", "a permit can be adjusted after its end", CombinedLimits, **BACKLOG)
def _elapsed_permit_adjusted(adjust: Around, self: MarkCommands, operation: AdjustPermit) -> Any:
    permit = self._marks.record(operation.token)
    if permit is not None and self._marks.has_elapsed(permit):
        return self._marks.describe_permit(permit)
    return adjust(self, operation)


@_wraps(StateMachine, "_execute", "a retry adjusts a permit again", CombinedLimits, **RETRIES)
def _adjusted_twice(execute: Around, self: StateMachine, command: Command, *args: Any) -> Any:
    operation, session = command.operation, self.open_sessions.get(command.session)
    if isinstance(operation, AdjustPermit) and operation.units and session and command.number in session.replies:
        self._mark_commands.adjust(operation)
    return execute(self, command, *args)


@_wraps(Marks, "describe_permit", "the reported usage is only the permit's own", CombinedLimits, **COMBINED)
def _usage_too_low(describe: Around, self: Marks, permit: MarkRecord) -> Any:
    return replace(describe(self, permit), units_used=permit.units)


@_wraps(Marks, "describe_permit", "the reported reset is the permit's own end", CombinedLimits, **COMBINED)
def _reset_too_late(describe: Around, self: Marks, permit: MarkRecord) -> Any:
    return replace(describe(self, permit), reset_after_ms=permit.ends_at_ms - self._context.clock_ms)


# --- floods ----------------------------------------------------------------------------------------------------------


@_wraps(refusals.Refusals, "repeat", "a refusal is repeated for over a second", RepeatedRefusals, **COMBINED)
def _refusal_kept_too_long(repeat: Around, *args: Any) -> Any:
    with mock.patch.object(refusals, "REPEAT_MS", 3_000):
        return repeat(*args)


@_wraps(refusals._Refusal, "is_current", "a refusal is repeated past its time", RepeatedRefusals, **COMBINED)
def _refusal_outlives_retry(is_current: Around, self: Any, now_ms: int) -> Any:
    return is_current(replace(self, retry_after_ms=refusals.REPEAT_MS), now_ms)


# --- counters --------------------------------------------------------------------------------------------------------


@_wraps(Counters, "find_for", "each old permit becomes a counter of its own", ExactCounters, **QUOTAS)
def _counters_never_merge(*_: Any) -> None:
    return None


@_wraps(Counters, "find_oldest_unsettled", "old permits keep their marks", ExactCounters, **QUOTAS)
def _permits_never_settle(*_: Any) -> None:
    return None


@_wraps(Marks, "remove", "a merged permit counts twice", ExactCounters, **QUOTAS)
def _merged_permit_stays(remove: Around, self: Marks, mark: MarkRecord, cause: str, reason: str) -> None:
    if cause != causes.MERGED:
        remove(self, mark, cause, reason)


@_wraps(MarkCommands, "adjust", "a counter can be adjusted", CombinedLimits, **QUOTAS)
def _counter_adjusted(adjust: Around, self: MarkCommands, operation: AdjustPermit) -> Any:
    permit = self._marks.record(operation.token)
    return self._marks.describe_permit(permit) if permit and permit.is_counter else adjust(self, operation)
