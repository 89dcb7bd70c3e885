"""Whose turn it is, by the rules of docs/internals/decisions/0020-waiting.md. The checkers of P7 and P16 ask here.

The model follows the commands and events of the log. It reads the records only where an exhausted budget may have
postponed the end of a grace or the revival of a hopeless claim. It does not know in which of its queues a claim for
several permits is, which `permit_rules` checks.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import (
    FOREVER,
    PING_FIELD_COUNT,
    Claim,
    ClaimAny,
    ClaimPermits,
    ClaimRequest,
    Command,
    ReportDisconnects,
)
from lessor.core.wire.events import Event
from lessor.core.wire.resources import Mode
from lessor.core.wire.results import SESSION_EXPIRED, SESSION_STOLEN, Failed, KeepAliveResult, SessionOpened, Throttled
from lessor.core.wire.traits import SESSIONLESS

from ...support.model.mark_steps import Name, Step, find_limit, is_period, list_limits, list_names
from ..backlog import ENDINGS, SESSION_ENDINGS
from ..full_model.checkers.view import paths_overlap

GRACE_MS: Final = 500
"""As documented. The production constant could change unnoticed."""

DEADLINE_CAUSES: Final = (causes.EXPIRED, causes.HELD_TOO_LONG, causes.UNPINNED)


class Execution(NamedTuple):
    """A command, with the revisions just before and after it, and the state version that it found."""

    command: Command
    result: Any
    start: int
    end: int
    version: int


@contextmanager
def record_executions(state: StateMachine) -> Iterator[list[Execution]]:
    """Note where each command falls among the events, which an outcome does not say."""
    executions, execute = [], state._execute

    def observe(command: Command, responding: bool) -> Any:  # noqa: FBT001
        start, version = state.revision, state.header.version
        result = execute(command, responding)
        executions.append(Execution(command, result, start, state.revision, version))
        return result

    state._execute = observe
    try:
        yield executions
    finally:
        vars(state).pop("_execute", None)


@contextmanager
def record_runs(state: StateMachine) -> Iterator[list[int]]:
    """Note how far a postponed run gets, since a later phase of the entry can make it start over."""
    reached, scheduler = [], state.absences._scheduler
    resume = scheduler.resume_grants

    def observe() -> None:
        resume()
        reached.append(state.header.grant_from)

    scheduler.resume_grants = observe
    try:
        yield reached
    finally:
        del scheduler.resume_grants


@dataclass(slots=True)
class Waiter:
    claim: int
    session: int
    request: ClaimRequest
    timeout_ms: int  # on the lease clock, or 0
    is_hopeless: bool = False  # it steps out as soon as it comes first
    is_reviving: bool = False  # it has new hope, but an exhausted budget may have kept it out of its queue

    @property
    def must_step_out(self) -> bool:
        """A claim for several permits may lose hope at a limit where it does not wait, and find out only later."""
        return self.is_hopeless and len(self.request.resources) == 1


class Turn(NamedTuple):
    """The circumstances of a grant or a permit."""

    event: Event
    request: ClaimRequest
    is_unresponsive: bool
    ahead: list[int]  # the earlier waiters for an overlapping name that have to be served first
    reviving: list[int]  # more of them, unless the budget was too small to put them back
    absent: list[Waiter]  # more of them, if the budget was too small to end their graces


class Permit(NamedTuple):
    name: Name
    units: int
    ends_at_ms: int


def wants_permit(request: ClaimRequest) -> bool:
    return isinstance(request, Claim | ClaimPermits) and request.mark_ms > 0 and request.resources[0].mode == Mode.COUNT


class Turns:
    def __init__(self) -> None:
        self.waiters: dict[int, Waiter] = {}
        self.grace_ends_ms: dict[int, int] = {}  # by unresponsive session; 0 once it is absent
        self._permits: dict[int, Permit] = {}
        self.steps: list[Step] = []  # those of the slot that is being followed
        self._clock_ms = 0
        self._begin_slot()

    def _begin_slot(self) -> None:
        self.served: list[Turn] = []
        self.removed: list[Waiter] = []  # those whose wait has ended in any way
        self.visited: list[Waiter] = []  # those whose session has become absent or has answered
        self.timed_out: list[Waiter] = []
        self.refusals: list[tuple[Throttled, int]] = []  # those that had nobody ahead, with the exact time to wait
        self.hopeless = {claim for claim, waiter in self.waiters.items() if waiter.is_hopeless or waiter.is_reviving}
        """The waiters that were hopeless at any time in this slot."""
        self.moved: list[int] = []  # the claims for several permits that have changed queues, once for each time
        self.reached: list[str] = []  # coverage goals
        self.has_discarded = False  # a new leader has discarded evidence
        self.work = 0  # an upper bound on the steps that have no event, apart from those in `PoolWork`
        self._graces_due: dict[int, int] = {}
        self._graces_left: dict[int, int] = {}
        self._is_exhausted = False

    # --- questions about the last slot -------------------------------------------------------------------------------

    def is_passed_over(self, claim: int) -> bool:
        return claim in self.waiters and self.grace_ends_ms.get(self.waiters[claim].session) == 0

    def is_withheld(self, claim: int) -> bool:
        """Return whether a waiter must not be served, even if nothing blocks it."""
        waiter = self.waiters.get(claim)
        return waiter is not None and waiter.session in self.grace_ends_ms

    def list_overtakings(self, *, permits: bool = False) -> Iterator[tuple[Event, int]]:
        """Yield each grant or permit that came too early, with a claim that was ahead of it."""
        for turn in self.served:
            ahead = turn.ahead + ([] if self._is_exhausted else turn.reviving)
            ahead += [waiter.claim for waiter in turn.absent if waiter.session in self._graces_left]
            if ahead and wants_permit(turn.request) == permits:
                yield turn.event, ahead[0]

    def list_ahead(self, request: ClaimRequest, claim: int, names: Iterable[Name] = ()) -> list[Waiter]:
        """Return every earlier waiter that competes for these names, by default all that the request lists."""
        is_permit, names = wants_permit(request), names or list_names(request)
        return [
            waiter
            for waiter in self.waiters.values()
            if waiter.claim < claim
            and (waiter.request.namespace, wants_permit(waiter.request)) == (request.namespace, is_permit)
            and any(
                path == other.path if is_permit else paths_overlap(path, other.path)
                for _, path in names
                for other in waiter.request.resources
            )
        ]

    def list_pools(self) -> dict[int, tuple[Name, ...]]:
        """Return the names of each claim that waited for a pool at any time in the slot."""
        waiters = (*self.waiters.values(), *self.removed)
        return {each.claim: tuple(list_names(each.request)) for each in waiters if isinstance(each.request, ClaimAny)}

    def find_fit_ms(self, request: ClaimRequest, *, with_periods: bool = True) -> int:
        """Return the first time at which a claim's permits fit beside those that have been given."""
        asked = [limit for limit in list_limits(request) if with_periods or not is_period(limit.name)]
        room = {limit.name: limit.units_max - limit.cost for limit in asked}
        for permit in sorted(self._permits.values(), key=lambda permit: -permit.ends_at_ms):
            if permit.name in room:
                room[permit.name] -= permit.units
                if room[permit.name] < 0:
                    return permit.ends_at_ms
        return 0

    # --- following the log -------------------------------------------------------------------------------------------

    def follow_other(self, *, begins_term: bool) -> None:
        """Follow an entry that is not a batch of the current term."""
        self._begin_slot()
        if begins_term:
            if any(self.grace_ends_ms.get(waiter.session) for waiter in self.waiters.values()):
                self.has_discarded = True
                self.reached.append("a change of leader during a grace")
            self.grace_ends_ms = {session: 0 for session, ends_ms in self.grace_ends_ms.items() if not ends_ms}

    def follow_batch(self, clock_ms: int, executions: list[Execution], events: list[Event]) -> None:
        self._begin_slot()
        self._clock_ms, pending = clock_ms, deque(events)
        for execution in executions:
            while pending and pending[0].revision <= execution.start:
                self._follow_event(pending.popleft())
            self._follow_command(execution, pending)
        self._end_graces()
        for event in pending:
            self._follow_event(event)
        self.work += len(self.hopeless)

    def follow_steps(self, steps: list[Step]) -> None:
        for step in steps:
            self.moved += [
                claim.claim for _, claim in step.moves if claim.windows_ms and claim.claim in step.before.claims
            ]
        self.work += len(self.moved)

    def settle(self, state: StateMachine, *, is_exhausted: bool) -> None:
        """Finish a slot. If its budget was exhausted, let the steps that it has not taken remain due."""
        self._is_exhausted = is_exhausted
        for number, ends_ms in list(self._graces_due.items())[1:] if is_exhausted else ():  # the first always ends
            if (session := state.open_sessions.get(number)) and session.record.grace_ends_ms:
                self.grace_ends_ms[number] = self._graces_left[number] = ends_ms
        for waiter in self.waiters.values():
            if waiter.is_reviving:  # a postponed run skips absent waiters, so theirs is due when they return
                record = state.claims.record(waiter.claim)
                is_out = record is not None and record.hopeless and not waiter.is_hopeless
                waiter.is_reviving = is_out and (is_exhausted or self.is_passed_over(waiter.claim))
        self._permits = {  # a restore brings permits that the log does not show
            mark.token: Permit((mark.namespace, mark.path), mark.units, mark.ends_at_ms)
            for mark in state.marks.records()
            if mark.units
        }

    def _follow_command(self, execution: Execution, pending: deque[Event]) -> None:
        operation, result = execution.command.operation, execution.result
        heard = deque(session for session in _list_senders(execution) if session in self.grace_ends_ms)
        if heard:
            self._on_heard(heard.popleft())
        while pending and pending[0].revision <= execution.end:
            event = pending.popleft()
            while event.claim in self.waiters and self.waiters[event.claim].session in heard:
                self._on_heard(heard.popleft())  # merged pings run one after another
            self._follow_event(event, operation)
        for session in heard:
            self._on_heard(session)
        if isinstance(operation, ReportDisconnects):
            for session in operation.sessions:
                self._suspect(session, "a waiter whose connection has closed")
        elif isinstance(result, Throttled):
            ahead = self.list_ahead(operation, FOREVER)
            if all(self.is_passed_over(waiter.claim) or waiter.must_step_out for waiter in ahead):
                # No permit here lasts for a day, so by its callers' clocks a period has reopened before any window.
                own = [step for step in self.steps if step.command == execution.command]
                version = own[0].before.version if own else versions.LATEST  # a retry is not checked
                fit_ms = self.find_fit_ms(operation, with_periods=version < versions.COUNTERS) or self.find_fit_ms(
                    operation
                )
                self.refusals.append((result, fit_ms - self._clock_ms))

    def _follow_event(self, event: Event, operation: Any = None) -> None:
        waiter = self.waiters.get(event.claim)
        request = waiter.request if waiter else operation
        if event.kind == "queued":
            timeout_ms = 0 if request.wait_ms == FOREVER else event.clock_ms + request.wait_ms
            self.waiters[event.claim] = Waiter(event.claim, event.session, request, timeout_ms)
            self._review_hopes()
        elif event.kind == "granted":
            self._on_served(event, request, waiter)
        elif event.cause == causes.ADJUSTED:
            if old := self._permits.get(event.token):  # unless this is the first slot after a restore
                self._permits[event.token] = old._replace(units=operation.units)
                self._review_hopes(may_revive=operation.units < old.units)
        elif event.kind == "marked":
            self._on_marked(event, request, waiter)
        elif event.cause == causes.MERGED:  # `ExactCounters` has checked the result
            if event.revision == (settled := next(step.after for step in self.steps if step.is_settling)).revision:
                self._permits = {token: Permit(*mark[:3]) for token, mark in settled.marks.items() if mark.units}
                self._review_hopes()
        elif event.kind == "unmarked":
            if self._permits.pop(event.token, None) and event.cause != causes.ELAPSED:
                self._review_hopes(may_revive=True)
        elif event.kind in ENDINGS and waiter:
            self._remove(waiter)
            if event.kind == "timed_out":
                self.timed_out.append(waiter)
        elif event.kind == "expired":
            if event.cause in DEADLINE_CAUSES and not getattr(operation, "loss", ""):
                self._suspect(event.session, "a waiter whose lease has expired")
        elif event.kind in SESSION_ENDINGS:
            self.grace_ends_ms.pop(event.session, None)

    def _on_marked(self, event: Event, request: Any, waiter: Waiter | None) -> None:
        if self.served and self.served[-1].event.claim == event.claim:  # a further permit of the same claim
            request = self.served[-1].request
        elif wants_permit(request):
            self._on_served(event, request, waiter)
            self.work += len(request.resources) - 1 if waiter else 0
        if wants_permit(request):
            name, units, _, window_ms = find_limit(request, event)
            self._permits[event.token] = Permit(name, units, event.clock_ms + window_ms)
            self._review_hopes()

    def _on_served(self, event: Event, request: ClaimRequest, waiter: Waiter | None) -> None:
        is_permit = wants_permit(request)
        names = list_names(request) if is_permit else [(event.namespace, path) for path in (event.path, *event.others)]
        turn = Turn(event, request, waiter is not None and waiter.session in self.grace_ends_ms, [], [], [])
        self.served.append(turn)
        for other in self.list_ahead(request, event.claim, names):
            if is_permit and set(list_names(other.request)) - set(names):
                continue  # it may be waiting for another limit
            if self.is_passed_over(other.claim):
                turn.absent.extend([] if other.is_hopeless or other.is_reviving else [other])
                self.reached.append("a waiter overtaken while absent")
            elif other.is_hopeless:
                self.reached.append("a hopeless permit overtaken")
            else:
                (turn.reviving if other.is_reviving else turn.ahead).append(other.claim)
        if waiter:
            self._remove(waiter)
            if isinstance(request, ClaimAny):
                self.reached.append("a pool after a wait" if request.count == 1 else "several names after a wait")

    def _remove(self, waiter: Waiter) -> None:
        del self.waiters[waiter.claim]
        self.removed.append(waiter)
        if isinstance(waiter.request, ClaimAny):
            self.work += len(waiter.request.resources) // limits.LOOKUPS_PER_WORK

    def _review_hopes(self, *, may_revive: bool = False) -> None:
        for waiter in self.waiters.values():
            if waiter.timeout_ms and wants_permit(waiter.request):
                self.work += may_revive and (waiter.is_hopeless or waiter.is_reviving)
                if self.find_fit_ms(waiter.request) > waiter.timeout_ms:
                    waiter.is_hopeless = True
                    self.hopeless.add(waiter.claim)
                elif may_revive and waiter.is_hopeless:
                    waiter.is_hopeless, waiter.is_reviving = False, True

    # --- sessions ----------------------------------------------------------------------------------------------------

    def _suspect(self, session: int, goal: str) -> None:
        # Without waiters it makes no difference, since the next claim is a sign of life.
        if self._list_waiters(session):
            self.grace_ends_ms.setdefault(session, self._clock_ms + GRACE_MS)
            self.reached.append(goal)

    def _end_graces(self) -> None:
        for ends_ms, session in sorted((ends_ms, session) for session, ends_ms in self.grace_ends_ms.items()):
            if 0 < ends_ms <= self._clock_ms:
                self._graces_due[session], self.grace_ends_ms[session] = ends_ms, 0
                self.work += 1
                self._visit(waiters := self._list_waiters(session))
                self.work += sum(self._count_below(each) // limits.LOOKUPS_PER_WORK for each in waiters)
                pools = {tuple(list_names(each.request)) for each in waiters if isinstance(each.request, ClaimAny)}
                self.work += sum(len(pool) // limits.LOOKUPS_PER_WORK for pool in pools)

    def _on_heard(self, session: int) -> None:
        self._visit(waiters := self._list_waiters(session))
        self.work += sum(waiter.is_hopeless or waiter.is_reviving for waiter in waiters)
        if self.grace_ends_ms.pop(session, None) == 0 and waiters:
            self.reached.append("a waiter back in its place")

    def _visit(self, waiters: list[Waiter]) -> None:
        """Count the search for the claims whose turn has come, now that these waiters have left or returned."""
        self.visited += waiters
        lookups = sum(getattr(waiter.request, "count", len(waiter.request.resources)) for waiter in waiters)
        self.work += lookups // limits.LOOKUPS_PER_WORK

    def _count_below(self, absent: Waiter) -> int:
        """Count the waiters for locks below each name of an absent waiter. Any may be next, so each is a lookup."""
        requests = [
            request
            for waiter in self.waiters.values()
            if (request := waiter.request).namespace == absent.request.namespace
            and not (isinstance(request, ClaimAny) or wants_permit(request))
        ]
        return sum(
            any(len(other.path) > len(path) and other.path[: len(path)] == path for other in request.resources)
            for _, path in (() if wants_permit(absent.request) else list_names(absent.request))
            for request in requests
        )

    def _list_waiters(self, session: int) -> list[Waiter]:
        return [waiter for waiter in self.waiters.values() if waiter.session == session]


def _list_senders(execution: Execution) -> Iterable[int]:
    """Return the sessions that a command has authenticated."""
    command, result = execution.command, execution.result
    if isinstance(result, KeepAliveResult):
        pings = zip(command.operation.pings[::PING_FIELD_COUNT], result.expires_at_ms, strict=True)
        return dict.fromkeys(session for session, expires_at_ms in pings if expires_at_ms > 1)
    if isinstance(result, SessionOpened):
        return [result.session]
    is_refused = isinstance(result, Failed) and result.code in (SESSION_EXPIRED, SESSION_STOLEN)
    return [] if is_refused or isinstance(command.operation, SESSIONLESS) else [command.session]
