"""Passes over the waiters of a session that has gone, until it returns (P7 in docs/reference/guarantees.md).

`Sessions` records who is unresponsive, and such a session is then granted nothing. All the claims of a session stop or
start blocking others at once. Only the rescan counts against the entry's budget. The design is in
docs/internals/decisions/0020-waiting.md.
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter

from ... import limits
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.pools import search_cost
from ..tables.sessions import Session, Sessions
from .scheduler import Scheduler


class Absences:
    def __init__(self, context: Context, claims: Claims, scheduler: Scheduler, sessions: Sessions) -> None:
        self._context = context
        self._claims = claims
        self._scheduler = scheduler
        self._sessions = sessions

    def resume(self) -> None:
        """Do one entry's share of the work. It follows the commands, so that a reply which was on its way counts."""
        context, sessions = self._context, self._sessions
        context.key_name = context.address = ""
        context.reset_budget()
        while context.budget > 0 and (session := sessions.first_in_grace()) is not None:
            if session.record.grace_ends_ms > context.clock_ms:
                break
            context.budget -= 1
            sessions.end_grace(session)
            self.pass_over(session)
            self._serve_past(self._visit_waiters(session))

    def pass_over(self, session: Session) -> None:
        self._sessions.passed_over.add(session.record.session, session.waiters)
        self._refresh_pools(session)

    def on_return(self, session: Session) -> None:
        """Serve the waiters whose turn has come while their session was unresponsive."""
        self._refresh_pools(session)
        for claim in self._visit_waiters(session):
            self._reconsider(claim)

    def on_new_leader(self) -> None:
        """Mark the sessions that still owe a response as responsive, since they had no leader to send it to."""
        while (session := self._sessions.first_in_grace()) is not None:
            self._sessions.mark_responsive(session)
            if session.waiters:
                self._scheduler.postponed.add(next(iter(session.waiters.values())))

    def _serve_past(self, absent: Iterable[ClaimRecord]) -> None:
        """Serve the claims that these waiters were blocking until they were passed over."""
        seen: dict[object, None] = {}
        for claim in absent:
            if claim.wants_permit:
                self._scheduler.serve_behind(claim, () if claim.hopeless else claim.resources)
            elif (key := claim.pool or (claim.namespace, claim.resources)) not in seen:
                seen[key], queues = None, self._claims.queues[claim.namespace]
                names = queues.list_open_names(claim.claim, claim.pool) if claim.pool else claim.resources
                # One parent path can have thousands of queues below it.
                lookups = sum([queues.count_waiters_below(name.path) for name in names])
                self._scheduler.serve_behind(claim, names)
                self._context.budget -= lookups // limits.LOOKUPS_PER_WORK
                if claim.pool:
                    self._context.budget -= search_cost(self._claims.pools.names_of(claim))

    def _reconsider(self, claim: ClaimRecord) -> None:
        """Serve a claim whose turn may have come while its session was unresponsive, and then those behind it."""
        scheduler = self._scheduler
        if (waiters := scheduler.kind_of(claim)) is scheduler.permits:
            scheduler.permits.on_return(claim)
        elif waiters.is_ready(claim):
            scheduler.serve_behind(claim, waiters.list_names(claim))
        else:
            scheduler.dismiss_if_duplicate(claim)

    def _refresh_pools(self, session: Session) -> None:
        pools = self._claims.pools
        numbers = dict.fromkeys(map(attrgetter("pool"), session.waiters.values())) if len(pools.table) else ()
        for number in filter(None, numbers):
            self._claims.queues[pools[number].namespace].refresh_pool(number)

    def _visit_waiters(self, session: Session) -> Iterator[ClaimRecord]:
        """Yield a session's waiters, oldest first, while the budget lasts. Leave the rest to `resume_grants`."""
        context, lookups = self._context, 0
        for claim in list(session.waiters.values()):
            if claim.claim not in session.waiters:  # served along with an earlier one
                continue
            if context.budget <= 0:
                self._scheduler.postponed.add(claim)
                return
            yield claim
            cost, lookups = divmod(lookups + len(claim.resources), limits.LOOKUPS_PER_WORK)
            context.budget -= cost
