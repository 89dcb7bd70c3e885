"""P7 for the whole lease model: grants keep their order, nobody waits for a free name, and deadlocks are reported."""

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from lessor.core.state.machine import Outcome
from lessor.core.state.records import ClaimRecord
from lessor.core.wire.commands import Claim, ClaimAny
from lessor.core.wire.entries import Entry
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import drop_covered
from lessor.core.wire.results import ClaimPhase, ClaimStatus, DeadlockDetected

from ...checkers.base import Checker
from .view import Deduplicator, Held, View, claims_overlap, find_blockers, list_choices, paths_overlap, slot_views

if TYPE_CHECKING:
    from lessor.core.wire.events import Event

    from ...world import World


TaskKey = tuple[int, int, int]
"""The session, the task ID sent to the cluster, and the task's serial number in the world."""


class Wait(NamedTuple):
    task: TaskKey
    needed: int
    choices: list[set[TaskKey]]  # for each, the tasks that must finish first


class FullModelFairness(Checker):
    """Compares all waiting claims with each other after each slot."""

    guarantee = "P7"
    full_model = True

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check for grants out of order, and for waiting claims that could be granted."""
        before, view = slot_views(self.world)
        backlog, turns = self.world.ledger.backlog, self.world.ledger.turns
        for event, ahead in turns.list_overtakings():
            raise self.fail(f"claim {event.claim} on {event.path} is granted before claim {ahead}")
        for event in outcome.events:
            if event.kind == "cancelled" and format_reason(event) == "it is free":
                self._check_free(view, before.claims.get(event.claim), event)
        for claim in view.waiting:
            needed, choices = list_choices(view, claim)
            free = sum(all(turns.is_passed_over(blocker.claim) for blocker in blockers) for blockers in choices)
            if free >= needed and not turns.is_withheld(claim.claim) and not backlog.may_wait(claim):
                raise self.fail(f"claim {claim.claim} ({claim.resources}) waits although enough is free")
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

    def _check_free(self, view: View, observer: ClaimRecord | None, event: "Event") -> None:
        for grant in view.held:
            if observer is not None and grant.token <= observer.watermark and claims_overlap(grant, observer):
                raise self.fail(f"observer {event.claim} was notified that it is free, but {grant.description} has it")


class DeadlockDetection(Checker):
    """Builds the wait-for graph of tasks: a deadlock must be reported exactly when a claim would close a cycle.

    A cycle counts only if none of its tasks can finish by getting other names of a pool.
    """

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
        if not isinstance(operation, Claim | ClaimAny) or not operation.chain:
            return
        if self.world.referee.executions[-1].end != self.world.referee.state.revision:
            return  # waiters were passed over afterwards, and others were served
        is_exhaustive = "DEADLOCK_SEARCH_MAX" not in dict(self.world.options.limits)
        if is_exhaustive and isinstance(result, ClaimStatus) and result.phase == ClaimPhase.WAITING:
            claim = view.claims.get(result.claim)
            if claim is not None and claim.claim not in before.claims and self._closes_cycle(view, claim):
                raise self.fail(f"claim {claim.claim} waits and closes an unreported deadlock")
        elif isinstance(result, DeadlockDetected):
            number = self.world.referee.state.header.last_claim + 1
            requested = _make_record(operation, number, command.session)
            if isinstance(operation, ClaimAny):
                self.world.mark("a deadlock on a pool")
                view = replace(view, counts=view.counts | {number: operation.count})
            if not self._closes_cycle(view, requested):
                raise self.fail(f"{operation} would cause no deadlock but is refused for {result.cycle}")

    def _task_key(self, claim: ClaimRecord) -> TaskKey:
        """Identify a claim's task by both its reported ID and its true identity."""
        return claim.session, claim.chain, self.world.shared.tasks.get(claim.holder, 0)

    def _is_ignored(self, claim: ClaimRecord) -> bool:
        """Return whether a sweep will end a claim, so that it causes no deadlock."""
        return claim.claim in self.world.ledger.backlog.doomed

    def _closes_cycle(self, view: View, claim: ClaimRecord) -> bool:
        """Return whether a claim's task transitively waits for something that it holds itself."""
        own = self._task_key(claim)
        claims = [other for other in view.claims.values() if not self._is_ignored(other)]
        if not any(other.token and self._task_key(other) == own for other in claims):
            return False
        others = [other for other in claims if other.chain and not other.token and self._task_key(other) != own]
        waits = [self._describe_wait(view, waiter) for waiter in (claim, *others)]
        if not _has_cycle(waits, own):
            return False
        while len(stuck := _drop_satisfiable(waits)) < len(waits):
            waits = stuck
        if not (is_deadlocked := _has_cycle(waits, own)):
            self.world.mark("a cycle through a pool that is no deadlock")
        return is_deadlocked

    def _describe_wait(self, view: View, claim: ClaimRecord) -> Wait:
        needed, choices = list_choices(view, claim)
        return Wait(self._task_key(claim), needed, [self._find_tasks(view, blockers) for blockers in choices])

    def _find_tasks(self, view: View, blockers: list[Held]) -> set[TaskKey]:
        claims = [view.claims[blocker.claim] for blocker in blockers if not blocker.closed]
        return {self._task_key(claim) for claim in claims if claim.chain and not self._is_ignored(claim)}


def _drop_satisfiable(waits: list[Wait]) -> list[Wait]:
    """Return the waits that remain once every task without a wait has finished."""
    waiting = {wait.task for wait in waits}
    return [wait for wait in waits if sum(not tasks & waiting for tasks in wait.choices) < wait.needed]


def _has_cycle(waits: list[Wait], origin: TaskKey) -> bool:
    reached: set[TaskKey] = set()
    for _ in waits:
        reached.update(*[tasks for wait in waits if wait.task in {origin, *reached} for tasks in wait.choices])
    return origin in reached


def _make_record(operation: Claim | ClaimAny, number: int, session: int) -> ClaimRecord:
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
