"""What the scheduler needs from each kind of waiter."""

from abc import ABC, abstractmethod

from ...wire.resources import Resource
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.sessions import Sessions
from .postponed import Postponed


class Waiters(ABC):
    """All waiters of one kind. A waiter joins, and then either leaves or is served."""

    def __init__(self, context: Context, claims: Claims, sessions: Sessions, postponed: Postponed) -> None:
        self._context = context
        self._claims = claims
        self._marks = claims.marks
        self._sessions = sessions
        self._postponed = postponed

    @abstractmethod
    def join(self, claim: ClaimRecord, *, is_new: bool) -> None:
        """Put a waiter in its queues. Unless it `is_new`, it is being loaded, and nothing else may change."""

    @abstractmethod
    def leave(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        """Take a waiter out of its queues, and return the names that it may have kept from others."""

    @abstractmethod
    def is_ready(self, claim: ClaimRecord) -> bool:
        """Return whether a waiter's turn has come."""

    @abstractmethod
    def serve(self, claim: ClaimRecord) -> None:
        """Give a ready waiter what it is waiting for, and notify its session. This wakes nobody behind it."""

    @abstractmethod
    def count_ahead(self, claim: ClaimRecord, count_max: int) -> int:
        """Return a waiter's position in its queues, capped at `count_max`."""

    def list_names(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        """Return the names on which a waiter's turn currently depends."""
        return claim.resources

    def try_serve(self, claim: ClaimRecord) -> bool:
        """Serve a ready waiter. Without budget, postpone it and return False."""
        if self._context.budget <= 0:
            self._postponed.add(claim)
            return False
        self.serve(claim)
        return True

    def _is_responsive(self, claim: ClaimRecord) -> bool:
        return claim.session not in self._sessions.unresponsive and not claim.unresponsive_since_ms

    def _is_ending(self, claim: ClaimRecord) -> bool:
        return bool(self._claims.sweeps) and self._claims.is_doomed(claim)
