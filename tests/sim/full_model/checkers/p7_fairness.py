"""P7 for the whole lease model: nobody overtakes, nobody waits for a free name, and deadlocks are reported."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import versions
from lessor.core.wire.commands import Claim
from lessor.core.wire.entries import Entry
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import drop_covered
from lessor.core.wire.results import ClaimPhase, ClaimStatus, DeadlockDetected

from ...checkers.base import Checker
from .view import Deduplicator, View, claims_overlap, find_blockers, is_observer, paths_overlap, slot_views

if TYPE_CHECKING:
    from lessor.core.wire.events import Event

    from ...world import World


TaskKey = tuple[int, int, int]
"""The session, the task ID sent to the cluster, and the task's serial number in the world."""


class FullModelFairness(Checker):
    """Compares all waiting claims with each other after each slot."""

    guarantee = "P7"
    full_model = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check for grants out of order, and for waiting claims that could be granted."""
        before, view = slot_views(self.world)
        backlog = self.world.ledger.backlog
        for event in outcome.events:
            claim = view.claims.get(event.claim)
            if event.kind == "granted" and claim is not None:
                self._check_first(view, claim)
            if event.kind == "cancelled" and format_reason(event) == "it is free":
                self._check_free(view, before.claims.get(event.claim), event)
        for claim in view.waiting:
            if not find_blockers(view, claim) and not backlog.may_wait(claim):
                raise self.fail(f"claim {claim.claim} ({claim.resources}) waits although everything is free")
        for observer in view.observers:
            path = observer.resources[0].path
            below = any(
                grant.namespace == observer.namespace
                and paths_overlap(path, resource.path)
                and len(resource.path) > len(path)
                for grant in view.held
                for resource in grant.resources
            )
            if not below and not find_blockers(view, observer) and not backlog.may_wait(observer):
                raise self.fail(f"observer {observer.claim} of {path} was not notified that it is free")

    def _check_first(self, view: View, claim: ClaimRecord) -> None:
        for other in view.waiting:
            if other.claim < claim.claim and claims_overlap(other, claim):
                raise self.fail(f"claim {claim.claim} ({claim.resources}) is granted before claim {other.claim}")

    def _check_free(self, view: View, observer: ClaimRecord | None, event: "Event") -> None:
        for grant in view.held:
            if observer is not None and grant.token <= observer.watermark and claims_overlap(grant, observer):
                raise self.fail(f"observer {event.claim} was notified that it is free, but {grant.description} has it")


class DeadlockDetection(Checker):
    """Builds the wait-for graph of tasks: a deadlock must be reported exactly when a claim would close a cycle."""

    guarantee = "P7"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.deduplicator = Deduplicator()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check only the last command of a slot, since the final state is the one that it saw."""
        before, view = slot_views(self.world)
        executed = list(self.deduplicator.executed(self.world.ledger.commands, outcome))
        if not executed or executed[-1][0] is not self.world.ledger.commands[-1]:
            return
        command, result = executed[-1]
        operation = command.operation
        if not isinstance(operation, Claim) or not operation.chain:
            return
        is_exhaustive = "DEADLOCK_SEARCH_MAX" not in dict(self.world.options.limits)
        if is_exhaustive and isinstance(result, ClaimStatus) and result.phase == ClaimPhase.WAITING:
            claim = view.claims.get(result.claim)
            if claim is not None and claim.claim not in before.claims and self._closes_cycle(view, claim):
                raise self.fail(f"claim {claim.claim} waits and closes an unreported deadlock")
        elif isinstance(result, DeadlockDetected):
            number = self.world.referee.state.header.last_claim + 1
            requested = _make_record(operation, number, command.session)
            if not self._closes_cycle(view, requested):
                raise self.fail(f"{operation} would cause no deadlock but is refused for {result.cycle}")

    def _task_key(self, claim: ClaimRecord) -> TaskKey:
        """Identify a claim's task by both its reported ID and its true identity."""
        return claim.session, claim.chain, self.world.shared.tasks.get(claim.holder, 0)

    def _is_ignored(self, claim: ClaimRecord) -> bool:
        """Return whether a sweep will end a claim, so that it causes no deadlock."""
        version = self.world.referee.state.header.version
        return version >= versions.DEADLOCKS_IGNORE_DOOMED and claim.claim in self.world.ledger.backlog.doomed

    def _closes_cycle(self, view: View, claim: ClaimRecord) -> bool:
        """Return whether a claim's task transitively waits for something that it holds itself."""
        own = self._task_key(claim)
        claims = [other for other in view.claims.values() if not self._is_ignored(other)]
        if not any(other.token and self._task_key(other) == own for other in claims):
            return False
        visited: dict[TaskKey, None] = {}
        todo = [claim]
        while todo:
            for task in self._waits_for(view, todo.pop()):
                if task == own:
                    return True
                if task not in visited:
                    visited[task] = None
                    todo += [waiter for waiter in claims if not waiter.token and self._task_key(waiter) == task]
        return False

    def _waits_for(self, view: View, claim: ClaimRecord) -> Iterator[TaskKey]:
        for blocker in find_blockers(view, claim):
            other = view.claims.get(blocker.claim)
            if (
                other is None
                or blocker.closed
                or not other.chain
                or other.claim == claim.claim
                or self._is_ignored(other)
            ):
                continue
            if other.token or not is_observer(claim):
                yield self._task_key(other)


def _make_record(operation: Claim, number: int, session: int) -> ClaimRecord:
    return ClaimRecord(
        number,
        operation.namespace,
        drop_covered(operation.resources),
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
