"""P4 for namespace settings: claim TTLs, the maximum hold time, and the session grace period."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import AlterNamespace, Claim, ClaimAny, CreateNamespace, DropNamespace
from lessor.core.wire.entries import Entry, Lead
from lessor.core.wire.results import ClaimStatus

from ...checkers.base import Checker
from .view import Deduplicator, View, slot_views

if TYPE_CHECKING:
    from ...world import World

CHANGES = (CreateNamespace, AlterNamespace, DropNamespace)


class NamespaceSettings(Checker):
    """Compares each claim and each session with its request and with the settings of its namespace."""

    guarantee = "P4"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.deduplicator = Deduplicator()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check new claims, held ones, and the sessions after a change of leader."""
        before, after = slot_views(self.world)
        executed = [
            (command.operation, result)
            for command, result in self.deduplicator.executed(self.world.ledger.commands, outcome)
        ]
        changed = {request.name for request, _ in executed if isinstance(request, CHANGES)}
        for request, result in executed:
            # a namespace may be dropped and created again in one slot, with a claim in between
            if (
                isinstance(request, Claim | ClaimAny)
                and isinstance(result, ClaimStatus)
                and request.namespace not in changed
            ):
                self._check_claim(request, result.claim, after)
        for claim in after.claims.values():
            if claim.token and claim.max_hold_ms:
                until_ms = claim.since_ms + claim.max_hold_ms
                if claim.hold_until_ms != until_ms or claim.ends_at_ms > until_ms:
                    raise self.fail(
                        f"claim {claim.claim} may be held until {until_ms} ms, and is by {claim.ends_at_ms}"
                    )
            old = before.claims.get(claim.claim)
            if old is not None and old.token and claim.ends_at_ms < old.ends_at_ms and claim.ttl_ms:
                raise self.fail(f"claim {claim.claim} was held until {old.ends_at_ms} ms, now {claim.ends_at_ms} ms")
        state = self.world.referee.state
        if isinstance(entry, Lead) and entry.ballot == state.header.term:
            for session in state.open_sessions.in_order():
                record = session.record
                config = after.configs.get(record.namespace)
                grace_ms = config.session_grace_ms if config is not None else 0
                if grace_ms and record.expires_at_ms < after.clock_ms + record.timeout_ms + grace_ms:
                    raise self.fail(f"session {record.session} got no grace after a change of leader")
                if grace_ms:
                    self.world.mark("a session with grace")

    def _check_claim(self, request: Claim | ClaimAny, number: int, after: View) -> None:
        claim = after.claims.get(number)
        config = after.configs.get(request.namespace)
        if claim is not None:
            expected_ms = request.ttl_ms or (config.default_ttl_ms if config is not None else 0)
            if claim.ttl_ms != expected_ms:
                raise self.fail(f"claim {number} has a ttl of {claim.ttl_ms} ms, not of {expected_ms} ms")
            if not request.ttl_ms and expected_ms:
                self.world.mark("a ttl that the namespace gave")
        if config is not None and config.ttl_max_ms and request.ttl_ms > config.ttl_max_ms:
            raise self.fail(f"claim {number} asked for {request.ttl_ms} ms, and {config.ttl_max_ms} ms are allowed")
        closed = [
            record.namespace for record in after.tombstones if record.closed_until_ms
        ]  # counted until their names open
        count = [*(record.namespace for record in after.claims.values()), *closed].count(request.namespace)
        if claim is not None and config is not None and 0 < config.claims_max < count:
            raise self.fail(f"there are {count} claims in {request.namespace!r}, and {config.claims_max} are allowed")
