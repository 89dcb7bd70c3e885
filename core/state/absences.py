"""Passes over the waiters of a session that has gone, and puts them back when it returns (P7 in docs/guarantees.md).

`Sessions` records who is unresponsive, and `Claims` grants such a session nothing. This module moves the claims, within
the entry's budget. A claim has yet to move if its `passed_over` differs from its session's `is_absent`, so a restored
node finds the same work (P1). The design is in docs/decisions/0020-waiting.md.
"""

from collections.abc import Iterable

from .. import limits
from .claims import Claims
from .context import Context
from .records import ClaimRecord
from .sessions import Session, Sessions


class Absences:
    def __init__(self, context: Context, claims: Claims, sessions: Sessions) -> None:
        self.unmoved: dict[int, list[int]] = {}
        """By session, a stack of the claims that have yet to move. Some may have ended."""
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
            self.plan(session)
            self._move(session.record.session)
        for number in sorted(self.unmoved):
            if context.budget <= 0:
                break
            self._serve(self._move(number))

    def on_return(self, session: Session) -> None:
        """Put a session's waiters back in their places, and serve those whose turn has come."""
        self.plan(session)
        self._move(session.record.session)
        self._serve(list(session.waiters.values()))

    def on_new_leader(self) -> None:
        """Forget the evidence against the sessions that have had no leader to answer to."""
        while (session := self._sessions.first_in_grace()) is not None:
            self._sessions.mark_responsive(session)
            if session.waiters:
                self._claims.postpone(next(iter(session.waiters.values())))

    def plan(self, session: Session) -> None:
        """List the claims to move. The newest leave first and the oldest return first, so they keep their order."""
        record = session.record
        is_absent = record.is_absent
        self.unmoved.pop(record.session, None)
        if numbers := [number for number, claim in session.waiters.items() if claim.passed_over != is_absent]:
            self.unmoved[record.session] = numbers if is_absent else numbers[::-1]

    def _move(self, session: int) -> list[ClaimRecord]:
        """Move a few claims, and more while the budget lasts. Return those that are back in their queues."""
        context, claims = self._context, self._claims
        stack, returned, moves = self.unmoved.pop(session, []), [], 0
        while stack:
            if (claim := claims.by_number.get(stack.pop())) is None:
                continue
            if claim.passed_over:
                claims.put_back(claim)
                returned.append(claim)
            else:
                claims.pass_over(claim)
            cost, moves = divmod(moves + len(claim.resources), limits.MOVES_PER_WORK)
            context.budget -= cost
            if cost and context.budget <= 0 and stack:
                self.unmoved[session] = stack
                break
        return returned

    def _serve(self, waiters: Iterable[ClaimRecord]) -> None:
        context, claims = self._context, self._claims
        for count, claim in enumerate(waiters, 1):
            if context.budget <= 0:
                claims.postpone(claim)
                return
            if count % limits.MOVES_PER_WORK == 0:
                context.budget -= 1
            if claim.claim in claims.by_number:
                claims.reconsider(claim)
