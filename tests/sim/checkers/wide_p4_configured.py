"""P4 for namespace settings: the ttl of claims, the longest hold, and the grace of sessions."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import AlterNamespace, Claim, CreateNamespace, DropNamespace
from lessor.core.wire.entries import Entry, Lead
from lessor.core.wire.results import ClaimStatus

from .base import Checker
from .wide_view import Once, View, look

if TYPE_CHECKING:
    from ..world import World

CHANGES = (CreateNamespace, AlterNamespace, DropNamespace)


class WideConfigured(Checker):
    """Compares each claim and each session with its request and with the settings of its namespace."""

    promise = "P4"
    wide = True

    def __init__(self, world: "World") -> None:
        """Start with nothing requested."""
        super().__init__(world)
        self.once = Once()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check new claims, held ones, and the sessions after a change of leader."""
        before, after = look(self.world)
        carried_out = [
            (command.operation, result)
            for command, result in self.once.carried_out(self.world.ledger.commands, outcome)
        ]
        changed = {asked.name for asked, _ in carried_out if isinstance(asked, CHANGES)}
        for asked, result in carried_out:
            # a namespace may be dropped and created again in one slot, with a claim in between
            if isinstance(asked, Claim) and isinstance(result, ClaimStatus) and asked.namespace not in changed:
                self._look_at_claim(asked, result.claim, after)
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
            for session in state.sessions_open.every():
                record = session.record
                config = after.configs.get(record.namespace)
                grace_ms = config.session_grace_ms if config is not None else 0
                if grace_ms and record.expires_at_ms < after.clock_ms + record.timeout_ms + grace_ms:
                    raise self.fail(f"session {record.session} got no grace after a change of leader")
                if grace_ms:
                    self.world.mark("a session with grace")

    def _look_at_claim(self, asked: Claim, number: int, after: View) -> None:
        claim = after.claims.get(number)
        config = after.configs.get(asked.namespace)
        if claim is not None:
            wanted = asked.ttl_ms or (config.default_ttl_ms if config is not None else 0)
            if claim.ttl_ms != wanted:
                raise self.fail(f"claim {number} has a ttl of {claim.ttl_ms} ms, not of {wanted} ms")
            if not asked.ttl_ms and wanted:
                self.world.mark("a ttl that the namespace gave")
        if config is not None and config.ttl_max_ms and asked.ttl_ms > config.ttl_max_ms:
            raise self.fail(f"claim {number} asked for {asked.ttl_ms} ms, and {config.ttl_max_ms} ms are allowed")
        closed = [one.namespace for one in after.lapses if one.closed_until_ms]  # counted until their names open
        there = [*(one.namespace for one in after.claims.values()), *closed].count(asked.namespace)
        if claim is not None and config is not None and 0 < config.claims_max < there:
            raise self.fail(f"there are {there} claims in {asked.namespace!r}, and {config.claims_max} are allowed")
