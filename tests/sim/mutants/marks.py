"""Mutants of marks, pools and reported losses. The generated commands must catch those of the state machine, too."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final
from unittest import mock

from lessor.client.sansio import records
from lessor.client.sansio.acquire import AcquireTable
from lessor.client.sansio.endings import MarkingEnding
from lessor.client.shared.marks import periods
from lessor.client.states import Loss
from lessor.core import limits
from lessor.core.state import restore
from lessor.core.state.commands import marks as mark_commands
from lessor.core.state.commands.claims import ClaimCommands
from lessor.core.state.commands.marks import MarkCommands
from lessor.core.state.commands.pools import PoolClaims
from lessor.core.state.commands.releases import Releases
from lessor.core.state.context import Context, failed
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence import loading
from lessor.core.state.records import MarkRecord
from lessor.core.state.tables.marks.index import Window
from lessor.core.state.tables.marks.table import Marks, as_lease
from lessor.core.state.waiters.elapsed_marks import ElapsedMarks
from lessor.core.state.waiters.permits import PermitWaiters
from lessor.core.state.waiters.scheduler import Scheduler
from lessor.core.wire import causes
from lessor.core.wire.commands import Claim, Release
from lessor.core.wire.results import TOO_MANY, Picked

from ..checkers.base import Checker
from ..checkers.p1_agreement import Agreement
from ..marks.checkers import (
    CountedLosses,
    DefiniteMarks,
    DoneOnce,
    ExactWindows,
    LastingMarks,
    MarkQuotas,
    NothingKeptForMarks,
    OncePerPeriod,
    OneOfAPool,
    WaitersBehindMarks,
)
from ..replacement import RESTORED
from .registry import _mutant, _replacing

BUSY: Final = {"marks": 1, "clients": 3, "think_ms": 100, "limits": ()}
BACKLOG: Final = {"limits": (("ENTRY_WORK_MAX", 1),)}
WORLDS: Final = 200

Around = Callable[..., Any]


def _wraps(
    owner: Any,
    name: str,
    description: str,
    checker: type[Checker],
    also: tuple[type[Checker], ...] = (),
    **changes: Any,
) -> Around:
    """Register a mutant that is called in place of a function, with that function and its arguments."""

    def register(around: Around) -> None:
        def patch() -> Iterator[None]:
            with _replacing(owner, name, lambda original: lambda *args, **kwargs: around(original, *args, **kwargs)):
                yield

        patch.__name__ = around.__name__
        _mutant(description, checker, WORLDS, changes=BUSY | changes, also=also)(patch)

    return register


# --- a mark's life ---------------------------------------------------------------------------------------------------


@_wraps(Marks, "remove", "the end of a mark counts as a loss", LastingMarks)
def _mark_lost(remove: Around, self: Marks, *args: Any) -> None:
    self._context.stats.losses[causes.EXPIRED] += 1
    remove(self, *args)


@_wraps(Marks, "add", "a mark ends a millisecond early", LastingMarks)
def _mark_too_short(add: Around, self: Marks, claim: Any, resource: Any) -> Any:
    return add(self, replace(claim, mark_ms=claim.mark_ms - 1), resource)


@_wraps(Marks, "find_blocker", "a marked name is granted", LastingMarks)
def _mark_ignored(*_: Any) -> None:
    return None


@_wraps(StateMachine, "_add_grace", "a failover ends the marks", LastingMarks)
def _failover_ends_marks(add_grace: Around, self: StateMachine) -> None:
    add_grace(self)
    for mark in self.marks.records():
        self.waiters.end_mark(mark, causes.ELAPSED)


@_wraps(loading, "_restore_claims", "a restart shortens the marks", Agreement, kill=6)
def _restart_shortens_marks(restore_claims: Around, self: StateMachine, *args: Any) -> Any:
    yield from restore_claims(self, *args)
    for mark in self.marks.records():
        mark.ends_at_ms -= 1


@_mutant("a restore drops the marks", LastingMarks, WORLDS, changes=BUSY | {"replaced": RESTORED})
def _restore_drops_marks() -> Iterator[None]:
    without_marks = mock.Mock(from_records=lambda *rows: StateMachine.from_records(*rows[:-3]))
    with mock.patch.object(restore, "StateMachine", without_marks):
        yield


@_wraps(restore, "find_longest_lease", "a mark counts as the longest lease", LastingMarks, replaced=RESTORED)
def _mark_is_longest_lease(find: Around, state: StateMachine) -> Any:
    lifetimes = [(as_lease(mark), mark.ends_at_ms - mark.since_ms) for mark in state.marks.records()]
    return max(filter(None, [find(state), *lifetimes]), key=lambda pair: pair[1], default=None)


@_wraps(Scheduler, "end_mark", "the end of a mark wakes no lock", WaitersBehindMarks)
def _stuck_behind_mark(end_mark: Around, self: Scheduler, mark: MarkRecord, cause: str, reason: str = "") -> None:
    with mock.patch.object(self, "grant_ready"):
        end_mark(self, mark, cause, reason)


@_wraps(MarkCommands, "claim", "the number of marks has no limit", MarkQuotas, marks=3)
def _marks_unlimited(claim: Around, *args: Any, **kwargs: Any) -> Any:
    with mock.patch.object(limits, "MARKS_MAX", 10**6):
        return claim(*args, **kwargs)


@_wraps(Context, "limit_for", "permits leave no reserve", MarkQuotas, marks=3)
def _no_reserve(_: Around, _self: Context, _rank: int, limit: int, _used: Any) -> int:
    return limit


@_wraps(ElapsedMarks, "clear_way", "a mark that has run out still blocks its name", LastingMarks, **BACKLOG)
def _elapsed_mark_counts(*_: Any) -> None:
    return None


@_wraps(Window, "slide_to", "a permit that has run out still counts", LastingMarks, **BACKLOG)
def _elapsed_permit_counts(*_: Any) -> None:
    return None


@_wraps(StateMachine, "_advance_clock", "a lease expires behind the marks that are due", LastingMarks, **BACKLOG)
def _lease_behind_marks(advance: Around, self: StateMachine, clock_ms: int) -> None:
    with mock.patch.object(Context, "reset_budget"):
        advance(self, clock_ms)


@_wraps(AcquireTable, "_on_marked", "the client keeps a record of each mark", NothingKeptForMarks)
def _client_keeps_marks(on_marked: Around, self: AcquireTable, acquire: Any, status: Any) -> None:
    vars(self).setdefault("marks", []).append(acquire)
    on_marked(self, acquire, status)


@_wraps(Marks, "list_set_by", "a withdrawn claim keeps its mark", DefiniteMarks, waits_ms=(300,), try_share=0)
def _withdrawn_mark_kept(*_: Any) -> list[MarkRecord]:
    return []


@_wraps(AcquireTable, "withdraw", "a call that is cancelled after its response keeps its mark", DefiniteMarks)
def _unused_mark_kept(withdraw: Around, self: AcquireTable, acquire: Any) -> None:
    if not acquire.finished:
        withdraw(self, acquire)


# --- once, and once per period ---------------------------------------------------------------------------------------


@_wraps(Releases, "release", "a lease is released before its mark is set", DoneOnce)
def _marked_in_two_steps(release: Around, self: Releases, operation: Release, session: Any) -> Any:
    lease = self._claims.find_grant(operation.token)
    result = release(self, replace(operation, done=False), session)
    if (
        operation.done
        and lease
        and lease.mark_ms
        and not self._claims.is_held(lease.namespace, lease.resources[0].path)
    ):
        self._claims.marks.add(lease, *lease.resources)
    return result


@_wraps(MarkCommands, "complete", "finished work gets no mark at the limit", DoneOnce, marks=3)
def _done_mark_refused(complete: Around, self: MarkCommands, lease: Any) -> None:
    if len(self._marks) < limits.MARKS_MAX:
        complete(self, lease)


@_wraps(MarkCommands, "claim", "a duplicate is refused at the limit", DoneOnce, marks=3)
def _duplicate_refused(claim: Around, self: MarkCommands, *args: Any, **kwargs: Any) -> Any:
    is_full = len(self._marks) >= limits.MARKS_MAX
    return failed(TOO_MANY, "marks", limits.MARKS_MAX) if is_full else claim(self, *args, **kwargs)


@_wraps(Scheduler, "dismiss_duplicates", "a waiting duplicate is not skipped", DoneOnce)
def _duplicate_waits(*_: Any) -> None:
    return None


@_wraps(records.LeaseRecord, "make_release", "failed work is marked as done", DoneOnce)
def _failure_marked(make_release: Around, self: records.LeaseRecord) -> Release:
    return make_release(replace(self, ending=MarkingEnding(self.ending.fingerprint, self.ending.result, is_done=True)))


@_wraps(records.LeaseRecord, "make_release", "finished work is released without its mark", DoneOnce)
def _success_unmarked(make_release: Around, self: records.LeaseRecord) -> Release:
    return make_release(replace(self, ending=MarkingEnding()))


@_wraps(periods.Period, "mark_ms", "a period's mark does not allow for clocks that are behind", OncePerPeriod)
def _period_ignores_skew(mark_ms: Around, self: periods.Period, wall_ms: int) -> int:
    return max(limits.TTL_MS_MIN, mark_ms(self, wall_ms) - self.length_ms)


@_wraps(
    periods.Period,
    "is_over",
    "a delayed call runs long after its period",
    OncePerPeriod,
    cut_client=8,
    stall_client=8,
    request_timeout_ms=5000,
)
def _period_never_over(*_: Any) -> bool:
    return False


# --- rate limits and pools -------------------------------------------------------------------------------------------


@_wraps(Marks, "add", "a window is a quarter of its length", LastingMarks)
def _permits_end_early(add: Around, self: Marks, claim: Any, resource: Any) -> Any:
    return add(self, replace(claim, mark_ms=claim.mark_ms // 4) if resource.count else claim, resource)


@_wraps(Window, "is_ready", "a permit's cost is ignored", ExactWindows)
def _permit_cost_ignored(is_ready: Around, self: Window, claim: int, resource: Any, passed_over: Any) -> bool:
    return is_ready(self, claim, replace(resource, count=1), passed_over)


@_wraps(Window, "is_ready", "a cheap permit overtakes a waiter", ExactWindows)
def _permit_out_of_turn(is_ready: Around, self: Window, claim: int, resource: Any, passed_over: Any) -> bool:
    return is_ready(self, next(iter(self.waiting), claim), resource, passed_over)


@_wraps(PermitWaiters, "serve_queues", "a waiter does not get a permit that fits", ExactWindows)
def _permit_withheld(*_: Any, **_options: Any) -> None:
    return None


@_wraps(mark_commands, "estimate_ready_ms", "`retry_after` is too short", ExactWindows)
def _retry_too_early(estimate: Around, *args: Any, **kwargs: Any) -> int:
    return estimate(*args, **kwargs) - 1


@_wraps(PoolClaims, "claim_first_free", "a claim for one name of a pool takes all of them", OneOfAPool)
def _whole_pool_taken(claim_any: Around, self: PoolClaims, operation: Claim, session: Any, *, strict: bool) -> Any:
    result = self._commands.claim(operation, session, strict=strict)
    return Picked(0, result) if hasattr(result, "phase") else claim_any(self, operation, session, strict=strict)


@_wraps(AcquireTable, "_on_claim_response", "the client assumes that it got a pool's first name", OneOfAPool)
def _pick_ignored(on_response: Around, self: AcquireTable, acquire: Any, result: Any) -> None:
    on_response(self, acquire, result.status if isinstance(result, Picked) else result)


# --- reported losses -------------------------------------------------------------------------------------------------


@_mutant("a loss to `max_hold` is reported as a release", CountedLosses, WORLDS, changes=BUSY)
def _max_hold_unreported() -> Iterator[None]:
    with mock.patch.dict(records._CAUSE_BY_LOSS, {Loss.MAX_HOLD: ""}):
        yield


@_mutant("a loss to `progress_timeout` is reported as a release", CountedLosses, WORLDS, changes=BUSY)
def _no_progress_unreported() -> Iterator[None]:
    with mock.patch.dict(records._CAUSE_BY_LOSS, {Loss.NO_PROGRESS: ""}):
        yield


@_wraps(ClaimCommands, "cancel", "a reported loss is recorded as a release", CountedLosses)
def _loss_report_ignored(cancel: Around, self: ClaimCommands, number: int, session: Any, _loss: str = "") -> Any:
    return cancel(self, number, session)
