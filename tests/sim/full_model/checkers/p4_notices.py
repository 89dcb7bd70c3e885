"""P4: a holder is notified when its lease is extended or pinned by anything other than its own renewal."""

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import causes
from lessor.core.wire.commands import Renew, RenewMany
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import Renewed, RenewedMany

from ...backlog import covers
from ...checkers.base import Checker
from .view import View, slot_views


class HolderNotified(Checker):
    """Compares each lease before and after a slot with the notices to its session."""

    guarantee = "P4"
    full_model = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        if not outcome.events:
            return
        before, after = slot_views(self.world)
        renewals = {
            (command.session, command.operation.token, result.expires_at_ms)
            for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=False)
            if isinstance(command.operation, Renew) and isinstance(result, Renewed)
        }
        renewals |= {
            (command.session, token, result.expires_at_ms)
            for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=False)
            if isinstance(command.operation, RenewMany) and isinstance(result, RenewedMany)
            for token in command.operation.tokens
            if token not in result.skipped
        }
        notified = {(notice.session, notice.status.claim) for notice in outcome.notices}
        sweeps = self.world.ledger.backlog.sweeps
        for claim in after.claims.values():
            old = before.claims.get(claim.claim)
            if old is None or not old.token or not claim.session or old.session != claim.session:
                continue
            self_renewed = (claim.session, claim.token, claim.ends_at_ms) in renewals
            extended = claim.ends_at_ms > old.ends_at_ms and not self_renewed
            # A dropped namespace loses its pins at once, and the sweep tells each holder when it ends the lease.
            is_dropped = any(sweep.cause == causes.NAMESPACE_DROPPED and covers(sweep, claim) for sweep in sweeps)
            pin_changed = _is_pinned(before, claim) != _is_pinned(after, claim) and not is_dropped
            if (extended or pin_changed) and (claim.session, claim.claim) not in notified:
                raise self.fail(
                    f"slot {slot}: the holder of token {claim.token} was not notified of what others did for it"
                )


def _is_pinned(view: View, claim: ClaimRecord) -> bool:
    return any((claim.namespace, resource.path) in view.pins for resource in claim.resources)
