"""P3 when an operator ends a session: its leases count as broken, so their names stay closed for the lock delay."""

from lessor.core.state.machine import Outcome
from lessor.core.wire import causes
from lessor.core.wire.commands import EndSession
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import ClaimPhase

from ...checkers.base import Checker
from .view import slot_views


class EndedSessions(Checker):
    """Checks each lease that ended because an operator ended its session."""

    guarantee = "P3"
    full_model = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check that the lease is broken and its holder notified. `LockDelay` checks the delay."""
        commands = self.world.ledger.commands
        ended = [one.operation.session for one in commands if isinstance(one.operation, EndSession)]
        if len(commands) != len(ended) or len(ended) > 1:
            return  # with other commands in the slot, it may have ended for another reason
        sweeps = self.world.ledger.backlog.sweeps_before
        # A session that was already ending keeps its first cause.
        ended = [session for session in ended if not any(sweep.session == session for sweep in sweeps)]
        ended += [sweep.session for sweep in sweeps if sweep.cause == causes.SESSION_ENDED]
        before, _ = slot_views(self.world)
        notified = [one.status.token for one in outcome.notices if one.status.phase == ClaimPhase.GONE]
        for event in outcome.events:
            if (
                event.session not in ended
                or event.kind not in ("released", "broken")
                or event.claim not in before.claims
            ):
                continue
            self.world.mark("a lease whose session an operator has ended")
            if event.kind != "broken" or event.token not in notified:
                raise self.fail(f"slot {slot}: an operator ended the session of token {event.token}: {event.kind}")
