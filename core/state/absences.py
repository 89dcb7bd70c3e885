"""Passes over the waiters of a session that has gone, until it returns (P7 in docs/reference/guarantees.md).

`Sessions` records who is unresponsive, and `Claims` grants such a session nothing. All the claims of a session stop or
start blocking others at once. Only the search for those whose turn has then come is bounded work. The design is in
docs/internals/decisions/0020-waiting.md.
"""

from collections.abc import Iterator
from operator import attrgetter

from .. import limits
from .claims import Claims
from .context import Context
from .records import ClaimRecord
from .sessions import Session, Sessions


class Absences:
    def __init__(self, context: Context, claims: Claims, sessions: Sessions) -> None:
        self._context = context
        self._claims = claims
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
            self._claims.serve_past(self._visit_waiters(session))

    def pass_over(self, session: Session) -> None:
        self._sessions.passed_over.add(session.record.session, session.waiters)
        self._refresh_pools(session)

    def on_return(self, session: Session) -> None:
        """Serve the waiters whose turn has come while their session was unresponsive."""
        self._refresh_pools(session)
        for claim in self._visit_waiters(session):
            self._claims.reconsider(claim)

    def on_new_leader(self) -> None:
        """Forget the evidence against the sessions that have had no leader to answer to."""
        while (session := self._sessions.first_in_grace()) is not None:
            self._sessions.mark_responsive(session)
            if session.waiters:
                self._claims.postpone(next(iter(session.waiters.values())))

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
                self._claims.postpone(claim)
                return
            yield claim
            cost, lookups = divmod(lookups + len(claim.resources), limits.LOOKUPS_PER_WORK)
            context.budget -= cost
