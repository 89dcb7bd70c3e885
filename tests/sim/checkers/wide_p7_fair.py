"""P7 for the whole lease model: nobody overtakes, nobody waits for a free name, and deadlocks are reported."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire.commands import Claim
from lessor.core.wire.entries import Entry
from lessor.core.wire.reasons import in_words
from lessor.core.wire.resources import reduced
from lessor.core.wire.results import ClaimPhase, ClaimStatus, DeadlockDetected

from .base import Checker
from .wide_view import Once, View, blockers, look, observes, overlap, overlapping

if TYPE_CHECKING:
    from lessor.core.wire.events import Event

    from ..world import World


Flow = tuple[int, int, int]
"""Session, number in it, and number of the flow in the world."""


class WideFair(Checker):
    """Compares all waiting claims with each other after each slot."""

    promise = "P7"
    wide = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check for grants out of order, and for waiting claims that could be granted."""
        before, view = look(self.world)
        if not outcome.events:
            return
        for event in outcome.events:
            claim = view.claims.get(event.claim)
            if event.kind == "granted" and claim is not None:
                self._must_be_first(view, claim)
            if event.kind == "cancelled" and in_words(event) == "it is free":
                self._must_be_free(view, before.claims.get(event.claim), event)
        for claim in view.waiting:
            if not blockers(view, claim):
                raise self.fail(f"claim {claim.claim} ({claim.resources}) waits although everything is free")
        for observer in view.observers:
            path = observer.resources[0].path
            below = any(
                one.namespace == observer.namespace and overlap(path, each.path) and len(each.path) > len(path)
                for one in view.held
                for each in one.resources
            )
            if not below and not blockers(view, observer):
                raise self.fail(f"observer {observer.claim} of {path} was not told that it is free")

    def _must_be_first(self, view: View, claim: ClaimRecord) -> None:
        for other in view.waiting:
            if other.claim < claim.claim and overlapping(other, claim):
                raise self.fail(f"claim {claim.claim} ({claim.resources}) is granted before claim {other.claim}")

    def _must_be_free(self, view: View, observer: ClaimRecord | None, event: "Event") -> None:
        for one in view.held:
            if observer is not None and one.token <= observer.watermark and overlapping(one, observer):
                raise self.fail(f"observer {event.claim} was told that it is free, but {one.who} has it")


class WideDeadlocks(Checker):
    """Follows the waits between flows: a cycle is reported when it would close, and nothing else is reported."""

    promise = "P7"
    wide = True

    def __init__(self, world: "World") -> None:
        """Start with nothing requested."""
        super().__init__(world)
        self.once = Once()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check the last command of a slot, whose circumstances are still the same after it."""
        before, view = look(self.world)
        carried_out = list(self.once.carried_out(self.world.ledger.commands, outcome))
        if not carried_out or carried_out[-1][0] is not self.world.ledger.commands[-1]:
            return
        command, result = carried_out[-1]
        operation = command.operation
        if not isinstance(operation, Claim) or not operation.chain:
            return
        if isinstance(result, ClaimStatus) and result.phase == ClaimPhase.WAITING:
            claim = view.claims.get(result.claim)
            if claim is not None and claim.claim not in before.claims and self._closes_a_circle(view, claim):
                raise self.fail(f"claim {claim.claim} waits and closes an unreported deadlock")
        elif isinstance(result, DeadlockDetected):
            number = self.world.referee.state.header.last_claim + 1
            asked = _asked(operation, number, command.session)
            if not self._closes_a_circle(view, asked):
                raise self.fail(f"{operation} would cause no deadlock but is refused for {result.circle}")

    def _flow(self, claim: ClaimRecord) -> Flow:
        """Return the flow of a claim: the number that the service knows, and the true one."""
        return claim.session, claim.chain, self.world.board.flows.get(claim.holder, 0)

    def _closes_a_circle(self, view: View, claim: ClaimRecord) -> bool:
        """Return whether the flow of a claim waits, through others, for what it holds itself."""
        own = self._flow(claim)
        if not any(other.token and self._flow(other) == own for other in view.claims.values()):
            return False
        reached: dict[Flow, None] = {}
        todo = [claim]
        while todo:
            for flow in self._waits_for(view, todo.pop()):
                if flow == own:
                    return True
                if flow not in reached:
                    reached[flow] = None
                    todo += [one for one in view.claims.values() if not one.token and self._flow(one) == flow]
        return False

    def _waits_for(self, view: View, claim: ClaimRecord) -> Iterator[Flow]:
        for blocker in blockers(view, claim):
            other = view.claims.get(blocker.claim)
            if other is None or blocker.closed or not other.chain or other.claim == claim.claim:
                continue
            if other.token or not observes(claim):
                yield self._flow(other)


def _asked(operation: Claim, number: int, session: int) -> ClaimRecord:
    return ClaimRecord(
        number,
        operation.namespace,
        reduced(operation.resources),
        operation.holder,
        b"",
        session,
        detached=False,
        ttl_ms=0,
        since_ms=0,
        token=0,
        ends_at_ms=0,
        chain=operation.chain,
    )
