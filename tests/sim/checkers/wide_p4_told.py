"""P4 for the holder: it is told when its lease is extended or pinned by anything except its own renewal."""

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import versions
from lessor.core.wire.commands import Renew
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import Renewed

from .base import Checker
from .wide_view import View, look


class WideTold(Checker):
    """Compares each lease before and after a slot with the notices to its session."""

    promise = "P4"
    wide = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Find leases with more time or a new pin whose holder was not told."""
        if self.world.referee.state.header.version < versions.HOLDERS_ARE_TOLD or not outcome.events:
            return
        before, after = look(self.world)
        answered = {
            (command.session, command.operation.token, result.expires_at_ms)
            for command, (_, result) in zip(self.world.ledger.commands, outcome.answers, strict=False)
            if isinstance(command.operation, Renew) and isinstance(result, Renewed)
        }
        told = {(one.session, one.status.claim) for one in outcome.notices}
        for claim in after.claims.values():
            old = before.claims.get(claim.claim)
            if old is None or not old.token or not claim.session or old.session != claim.session:
                continue
            known = (claim.session, claim.token, claim.ends_at_ms) in answered
            longer = claim.ends_at_ms > old.ends_at_ms and not known
            if (longer or _pinned(before, claim) != _pinned(after, claim)) and (claim.session, claim.claim) not in told:
                raise self.fail(f"slot {slot}: the holder of token {claim.token} was not told what others did for it")


def _pinned(view: View, claim: ClaimRecord) -> bool:
    return any((claim.namespace, each.path) in view.pins for each in claim.resources)
