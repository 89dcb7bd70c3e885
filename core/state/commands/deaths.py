"""Ends what a client held, once another has proved its death (docs/internals/decisions/0022-session-directory.md)."""

from dataclasses import dataclass
from itertools import chain

from ...wire import causes
from ...wire.commands import ReportDeaths
from ...wire.results import DeathsReported
from ...wire.verifiers import derive_verifier
from ..containers.sorted_set import SortedSet
from ..context import Context
from ..tables.claims import Claims
from ..tables.pins import Pins
from ..tables.sessions import Sessions
from .backlog import Backlog
from .endings import Endings


@dataclass(eq=False, repr=False)
class Deaths:
    _context: Context
    _claims: Claims
    _sessions: Sessions
    _pins: Pins
    _endings: Endings
    _backlog: Backlog

    def report(self, operation: ReportDeaths) -> DeathsReported:
        verifiers, owner = list(map(derive_verifier, operation.secrets)), self._context.owner
        by_session, by_lease = self._sessions.by_verifier, self._claims.by_verifier
        sessions = [numbers for verifier in dict.fromkeys(verifiers) for numbers in by_session.find(verifier, owner)]
        leases = [numbers for verifier in verifiers for numbers in by_lease.find(verifier, owner)]
        # Sessions end first, or a lease could pass to a dead client's waiter. One that has already timed out is still
        # detaching its leases, which the next report will find.
        dead = [session for session in map(self._sessions.__getitem__, chain(*sessions)) if not session.has_ended]
        self._backlog.end_together(dead, ())
        for numbers in leases:
            self._end_leases(numbers)
        refused = [
            index
            for index, verifier in enumerate(verifiers)
            if by_session.has_others(verifier, owner) or by_lease.has_others(verifier, owner)
        ]
        return DeathsReported(tuple(refused), is_complete=not any(sessions + leases))

    def _end_leases(self, numbers: SortedSet) -> None:
        while self._context.budget > 0 and (number := numbers.first()) is not None:
            lease = self._claims.by_number[number]
            if self._pins.is_pinned(lease):  # as in `Claims.outlives_session`
                self._context.budget -= 1
                self._claims.set_verifier(lease, 0)
            else:
                self._endings.end(lease, "expired", causes.HOLDER_DIED)
