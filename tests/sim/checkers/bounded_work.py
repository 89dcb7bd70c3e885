"""An entry leaves work to later ones only as docs/internals/protocol.md allows in "Bounded work"."""

from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.records import Sweep
from lessor.core.wire import causes
from lessor.core.wire.commands import CloseSession, DeleteSemaphore, DropNamespace, EndSession, ReportDeaths
from lessor.core.wire.entries import Batch, Entry
from lessor.core.wire.events import Event

from ..backlog import SESSION_ENDINGS, covers, has_backlog, list_due
from .base import Checker

if TYPE_CHECKING:
    from ..world import World

USES: Final = ("granted", "renewed", "adopted", "amended", "written", "erased", "marked")
NEVER_MS: Final = 2**62


class BoundedWork(Checker):
    """Work is left only by a batch that has used its budget, each batch continues it, and doomed claims are unusable.

    The queue models check the postponed grants, since only they know who is unblocked.
    """

    guarantee = "backlog"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        # all as of the previous slot
        self.deadlines: list[tuple[int, str, int]] = []
        self.swept: dict[int, int] = {}  # the session of each claim that a sweep has yet to reach
        self.doomed: dict[int, int] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        state, backlog, events = self.world.referee.state, self.world.ledger.backlog, outcome.events
        if isinstance(entry, Batch) and entry.term == state.header.term:
            if not backlog.is_exhausted and has_backlog(state):
                left = state.header.sweeps, state.header.grant_from, list_due(state, state.clock_ms)
                raise self.fail(f"slot {slot} left {left} after {backlog.work} of {limits.ENTRY_WORK_MAX} steps")
            self._check_progress(slot, state)
        for sweep in backlog.sweeps:
            if sweep not in backlog.sweeps_before and not self._has_cause(state, sweep):
                raise self.fail(f"slot {slot} began {sweep} without a request or a timeout")
        for event in events:
            self._check_event(state, event)
        claims = state.claims.by_number
        for number in self.doomed:
            if number in claims and number not in backlog.doomed:
                raise self.fail(f"claim {number} has escaped its sweep in slot {slot}")
        self.deadlines, self.doomed = list_due(state, NEVER_MS), backlog.doomed
        self.swept = {
            number: claim.session
            for sweep in backlog.sweeps
            for number, claim in claims.items()
            if covers(sweep, state.claims.pools.expand(claim))
        }

    def _check_progress(self, slot: int, state: StateMachine) -> None:
        """Each phase has its own budget, so no kind of work can starve another (P13)."""
        backlog, claims = self.world.ledger.backlog, state.claims.by_number
        if due := list_due(state, state.clock_ms):
            oldest_ms = min(self.deadlines, default=(NEVER_MS,))[0]
            oldest = [deadline for deadline in self.deadlines if deadline[0] == oldest_ms]
            if oldest and all(deadline in due for deadline in oldest):
                raise self.fail(f"slot {slot} passed over the oldest deadline, {oldest[0]}")
        if (
            backlog.sweeps_before
            and all(sweep in backlog.sweeps for sweep in backlog.sweeps_before)
            and all(number in claims and claims[number].session == session for number, session in self.swept.items())
        ):
            raise self.fail(f"slot {slot} did not continue {backlog.sweeps_before}")

    def _has_cause(self, state: StateMachine, sweep: Sweep) -> bool:
        if sweep.cause == causes.SESSION_EXPIRED:
            return state.open_sessions[sweep.session].record.expires_at_ms <= state.clock_ms
        if sweep.cause == causes.HOLDER_DIED:
            ledger, process_of = self.world.ledger, self.world.directory.process_of
            reports = [command.operation for command in ledger.commands if isinstance(command.operation, ReportDeaths)]
            reported = [process_of[secret] for report in reports for secret in report.secrets]
            return ledger.owners.process_of[sweep.session] in reported
        return any(_starts(command.operation, command.session, sweep) for command in self.world.ledger.commands)

    def _check_event(self, state: StateMachine, event: Event) -> None:
        if event.kind in USES:
            for number, token in self.doomed.items():
                if event.claim == number or 0 < event.token == token:
                    raise self.fail(f"claim {number} is about to be swept, yet it caused a {event.kind!r} event")
        elif event.kind in SESSION_ENDINGS:
            for claim in state.claims.by_number.values():
                if claim.session == event.session:
                    raise self.fail(f"the last event of session {event.session} precedes that of claim {claim.claim}")


def _starts(operation: Any, sender: int, sweep: Sweep) -> bool:
    match operation:
        case CloseSession():
            return (sweep.cause, sweep.session) == ("", sender)
        case EndSession(session):
            return (sweep.cause, sweep.session) == (causes.SESSION_ENDED, session)
        case DropNamespace(name):
            return (sweep.cause, sweep.namespace) == (causes.NAMESPACE_DROPPED, name)
        case DeleteSemaphore(namespace, path):
            return (sweep.cause, sweep.namespace, sweep.path) == (causes.SEMAPHORE_DELETED, namespace, path)
        case _:
            return False
