"""Spreads large jobs over several log entries, so that no entry stalls a node (P10 in docs/reference/guarantees.md).

Ending or granting a claim uses one unit of `Context.budget`. A loop that runs out of budget leaves the rest in the
replicated state, and the following batches resume it:
- A deadline stays due. Until it fires, its lease or session is as valid as before, so nothing ends early (P4).
- The end of a session or a forced deletion becomes a `Sweep`. Its claims are doomed: they cannot be granted or used,
  but block other claims until the sweep reaches them (P3).
- A revocation becomes a `Sweep` of the key's waiting claims. Those that it may not hold are doomed in the same way.
- A run of grants is left to `waiters.postponed`. The waiters keep their places, so nobody overtakes them (P7).

Skipping a stale entry of an index must cost no budget, because a restored node has no such entries (P1).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from ... import limits
from ...wire import causes, versions
from ...wire.access import RULES_NAMESPACE
from ...wire.events import EventKind
from ..context import Context
from ..records import Sweep
from ..tables.claims import Claims
from ..tables.namespaces import Namespaces
from ..tables.pools import search_cost
from ..tables.sessions import Session, Sessions
from ..tables.sweeps import Target, target_of
from ..waiters.scheduler import Scheduler
from .endings import Endings


@dataclass(eq=False, repr=False)
class Backlog:
    """Starts sweeps, and resumes sweeps and runs of grants."""

    _context: Context
    _claims: Claims
    _scheduler: Scheduler
    _endings: Endings
    _sessions: Sessions
    _namespaces: Namespaces
    _remaining: dict[Target, list[int]] = field(default_factory=dict)  # caches `_list_claims` for each unfinished sweep

    def end_session(self, session: Session, cause: str) -> int:
        """End a session, and return the number of grants that end with it. For `cause`, see `Sweep`."""
        if session.has_ended:
            return 0
        claims = map(self._claims.by_number.__getitem__, session.claims)
        count = sum(1 for claim in claims if claim.token and not self._claims.outlives_session(claim, cause))
        self._start(Sweep(cause, session.record.session))
        return count

    def expire_session(self, session: Session) -> None:
        """End a session that has timed out. Nobody awaits a response, so its grants are not counted."""
        self._start(Sweep(causes.SESSION_EXPIRED, session.record.session))

    def end_together(self, dead: Iterable[Session], expired: Iterable[Session]) -> None:
        """End the sessions of dead clients, and those that have timed out.

        All the sweeps are registered before any runs, so that no freed name is granted to another of these sessions.
        """
        context, sweeps = self._context, self._claims.sweeps
        cause_by_session = {session.record.session: causes.HOLDER_DIED for session in dead}
        for session in expired:
            if not session.has_ended:
                cause_by_session.setdefault(session.record.session, causes.SESSION_EXPIRED)
        started = [Sweep(cause, number) for number, cause in cause_by_session.items()]
        for sweep in started:
            self._add(sweep)
        for sweep in started:
            can_pause = len(sweeps) <= limits.SWEEPS_MAX
            if can_pause and context.budget <= 0:
                break
            if self._run(sweep, self._list_claims(sweep), can_pause=can_pause):
                del sweeps[target_of(sweep)]
        context.header.sweeps = tuple(sweeps.values())

    def break_claims(self, cause: str, namespace: str, path: tuple[str, ...] = ()) -> None:
        """End the claims of a namespace or semaphore that is about to be deleted."""
        delay_ms = self._namespaces.config(namespace).lock_delay_ms
        sweep = Sweep(cause, 0, namespace, path, self._context.header.last_claim, delay_ms)
        if (earlier := self._claims.sweeps.get(target_of(sweep))) is not None:
            sweep = replace(sweep, lock_delay_ms=max(delay_ms, earlier.lock_delay_ms))
        self._start(sweep)

    def cancel_revoked_waits(self, key_name: str) -> None:
        """Cancel the waiting claims that a key may no longer hold.

        Observers stay: they hold nothing, and a client takes the end of one to mean that the name is free.
        """
        header = self._context.header
        if header.version >= versions.REVOKED_WAITS and key_name in self._claims.count_by_owner:
            self._start(Sweep(causes.RIGHT_REVOKED, 0, RULES_NAMESPACE, (key_name,), header.last_claim))

    def on_rights_added(self, key_name: str) -> None:
        """Serve the waiters whose turn came while they were doomed by a revocation that has now been undone."""
        if (RULES_NAMESPACE, (key_name,)) in self._claims.sweeps:
            self._scheduler.postponed.add_all()

    def resume(self) -> None:
        """Do one entry's share of the work. Sweeps take turns, so that a large one does not hold up the others."""
        context, sweeps = self._context, self._claims.sweeps
        context.reset_budget()
        while sweeps and context.budget > 0:
            target, sweep = next(iter(sweeps.items()))
            if target not in self._remaining:
                self._remaining[target] = self._list_claims(sweep)
            is_done = self._run(sweep, self._remaining[target])
            sweep = sweeps.pop(target)
            if is_done:
                del self._remaining[target]
            else:
                sweeps[target] = sweep
        context.header.sweeps = tuple(sweeps.values())
        context.reset_budget()
        if context.header.grant_from:
            self._scheduler.resume_grants()

    def restore(self) -> None:
        """Index the sweeps in the header, once the sessions have been restored."""
        for sweep in self._context.header.sweeps:
            self._add(sweep)

    def _start(self, sweep: Sweep) -> None:
        sweeps = self._claims.sweeps
        can_pause = len(sweeps) < limits.SWEEPS_MAX
        if self._context.header.version >= versions.BOUNDED_WORK:
            # Register the sweep before it runs, or ending one of its claims could grant another that was postponed.
            self._add(sweep)
        if self._run(sweep, self._list_claims(sweep), can_pause=can_pause):
            sweeps.pop(target_of(sweep), None)
        self._context.header.sweeps = tuple(sweeps.values())

    def _add(self, sweep: Sweep) -> None:
        self._claims.sweeps[target_of(sweep)] = sweep
        self._remaining.pop(target_of(sweep), None)
        if sweep.session:
            self._sessions[sweep.session].has_ended = True

    def _list_claims(self, sweep: Sweep) -> list[int]:
        """Return a sweep's claims as a stack. The newest waiter ends first, so that none is granted along the way.

        Doomed claims are never granted, so a node that lists them later finds them in the same order (P1).
        """
        claims = self._claims.by_number
        if sweep.session:
            numbers = sorted(self._sessions[sweep.session].claims)
            return [n for n in reversed(numbers) if claims[n].token] + [n for n in numbers if not claims[n].token]
        if sweep.cause == causes.RIGHT_REVOKED:
            numbers = [number for number, claim in claims.items() if not claim.token and claim.owner == sweep.path[0]]
        elif sweep.cause == causes.NAMESPACE_DROPPED:
            numbers = [number for number, claim in claims.items() if claim.namespace == sweep.namespace]
        else:
            queues = self._claims.queues.get(sweep.namespace)
            numbers = [] if queues is None else queues.claims_on(sweep.path)
        return [number for number in numbers if number <= sweep.last_claim]

    def _run(self, sweep: Sweep, remaining: list[int], *, can_pause: bool = True) -> bool:
        """Work through `remaining` while the budget lasts, and return whether the sweep is complete."""
        if sweep.cause == causes.RIGHT_REVOKED:
            return self._review(sweep, remaining, can_pause=can_pause)
        context, claims = self._context, self._claims
        while remaining:
            claim = claims.by_number.get(remaining[-1])
            if claim is not None and sweep.session in (0, claim.session):  # neither ended nor adopted meanwhile
                if can_pause and context.budget <= 0:
                    return False
                deletion = claims.sweeps.find_deletion(claim) if sweep.session else sweep
                if deletion is None:
                    self._endings.end_with_session(claim, sweep.cause)
                else:
                    self._endings.end(claim, "broken" if claim.token else "cancelled", deletion.cause, notify=True)
            remaining.pop()
        if sweep.cause == causes.NAMESPACE_DROPPED and not self._end_marks(sweep, can_pause=can_pause):
            return False
        context.budget -= 1
        if sweep.session:
            session = self._sessions[sweep.session]
            self._sessions.remove(session)
            kind: EventKind = "session_expired" if sweep.cause == causes.SESSION_EXPIRED else "session_closed"
            cause = sweep.cause if sweep.cause in (causes.SESSION_ENDED, causes.HOLDER_DIED) else ""
            context.emit(kind, session=sweep.session, namespace=session.record.namespace, cause=cause)
        return True

    def _end_marks(self, sweep: Sweep, *, can_pause: bool) -> bool:
        """End the marks of a dropped namespace. Its doomed claims set none, so the spared ones are the newest."""
        while marks := self._claims.marks.list_oldest(sweep.namespace, limits.ENTRY_WORK_MAX):
            for mark in marks:
                if mark.claim > sweep.last_claim:
                    return True
                if can_pause and self._context.budget <= 0:
                    return False
                self._scheduler.end_mark(mark, sweep.cause)
        return True

    def _review(self, sweep: Sweep, remaining: list[int], *, can_pause: bool) -> bool:
        """Like `_run`, for a revocation. It records its position, because the claims that it spares remain (P1)."""
        context, claims = self._context, self._claims
        while remaining:
            claim = claims.by_number.get(remaining[-1])
            if claim is not None and claims.sweeps.is_under_review(claim):
                if can_pause and context.budget <= 0:
                    claims.sweeps[target_of(sweep)] = replace(sweep, last_claim=claim.claim)
                    return False
                context.budget -= search_cost(claims.pools.names_of(claim)) if claim.pool else 0
                if claims.is_revoked(claim):
                    self._endings.end(claim, "cancelled", sweep.cause, notify=True)
                else:
                    context.budget -= 1
            remaining.pop()
        context.budget -= 1
        return True
