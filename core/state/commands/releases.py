"""Ends a lease or a mark by its token. A holder that has finished its work leaves a mark, perhaps with a result."""

from dataclasses import dataclass
from typing import Final

from ...wire import causes
from ...wire.commands import Break, Complete, CompleteLate, Release
from ...wire.results import ClaimStatus, NotHeld, Released, Result
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.sessions import Session
from ..waiters.scheduler import Scheduler
from .endings import Endings
from .mark_results import MarkResults
from .marks import MarkCommands

_RELEASED: Final = Released()


@dataclass(eq=False, repr=False)
class Releases:
    _context: Context
    _claims: Claims
    _scheduler: Scheduler
    _endings: Endings
    _mark_commands: MarkCommands
    _results: MarkResults

    def release(self, operation: Release, session: Session) -> Result:
        # Tokens are never reused, so a delayed release cannot end a later grant on the same path (P6).
        claim = self._claims.find_for_holder(operation)
        if not isinstance(claim, ClaimRecord):
            return self._end_mark(operation.token, causes.RELEASED) or claim
        if operation.done and claim.mark_ms:
            self._mark_commands.complete(claim)
        self._endings.end(
            claim,
            "expired" if operation.loss else "released",
            operation.loss,
            notify=claim.session != session.record.session,
        )
        return _RELEASED

    def complete(self, operation: Complete, session: Session) -> Result:
        lease = self._claims.find_for_holder(operation)
        if not isinstance(lease, ClaimRecord):
            return lease
        if not lease.mark_ms:
            return NotHeld()
        self.release(operation.to_plain(), session)
        return self._results.store(lease.namespace, lease.resources[0].path, operation)

    def complete_late(self, operation: CompleteLate, session: Session, *, strict: bool) -> Result:
        result = self._mark_commands.claim(operation.to_plain(), session, strict=strict)
        is_marked = isinstance(result, ClaimStatus)
        return self._results.store(operation.namespace, operation.path, operation) if is_marked else result

    def break_lease(self, operation: Break, _session: Session) -> Result:
        claim = self._claims.find_grant(operation.token)
        if claim is None:
            return self._end_mark(operation.token, causes.BROKEN, operation.reason) or NotHeld()
        self._endings.end(claim, "broken", notify=True, reason=operation.reason)
        return _RELEASED

    def _end_mark(self, token: int, cause: str, reason: str = "") -> Released | None:
        """End a mark by its token, as clients do with a job's marker."""
        if (mark := self._claims.marks.record(token)) is None:
            return None
        if mark.is_counter and cause != causes.BROKEN:  # it also has the units of other calls
            return None
        self._scheduler.end_mark(mark, cause, reason)
        if cause == causes.BROKEN:
            self._context.emit("marks_cleared", namespace=mark.namespace, path=mark.path, reason=reason)
        return _RELEASED
