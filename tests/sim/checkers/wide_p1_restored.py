"""P1 for restored states: a state restored from a snapshot behaves exactly like the original."""

from contextlib import nullcontext
from typing import TYPE_CHECKING

from lessor.core.errors import Malformed
from lessor.core.state.machine import LeaseState, Outcome
from lessor.core.wire import versions
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import ClaimPage, Result

from ...support.lease_histories import wrongly_missed
from ...support.other_python import another_python
from .base import Checker, fingerprint

if TYPE_CHECKING:
    from ..world import World

RESTORE_EVERY_SLOTS = 6


def _unordered(result: Result) -> object:
    """Normalize a result: the order of claims below a path is undefined."""
    if isinstance(result, ClaimPage):
        return sorted(result.claims, key=lambda claim: claim.claim), result.waiting, result.revision, result.about
    return result


def _claims_by_task(state: LeaseState) -> object:
    return {task: list(claims) for task, claims in state.claims.chains.items()}


class RestoreEquivalence(Checker):
    """Keeps a twin of the state that is restored from a snapshot every few slots."""

    promise = "P1"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.twin = LeaseState()

    def founded(self) -> None:
        """Start with the state that an operator has made."""
        self.twin = LeaseState.restore(self.world.referee.state.snapshot())

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Apply the slot to the twin, too, and compare all effects."""
        state = self.world.referee.state
        try:
            with another_python() if state.header.version >= versions.CODES else nullcontext():
                twin_outcome = self.twin.apply(slot, entry)
        except Exception as error:
            raise self.fail(f"slot {slot}: after a restart it could not be applied: {error!r}") from error
        if twin_outcome.events != outcome.events:
            raise self.fail(
                f"slot {slot}: after a restart there would be the events {twin_outcome.events}, not {outcome.events}"
            )
        if twin_outcome.notices != outcome.notices:
            raise self.fail(
                f"slot {slot}: after a restart {twin_outcome.notices} would be pushed, not {outcome.notices}"
            )
        if wrongly_missed(state, outcome) or wrongly_missed(self.twin, twin_outcome):
            raise self.fail(f"slot {slot}: events that a node keeps are reported as missed")
        for command, expected, actual in zip(
            self.world.ledger.commands, outcome.answers, twin_outcome.answers, strict=True
        ):
            # each node has its own memory of events
            if _unordered(expected[1]) != _unordered(actual[1]) and not isinstance(command.operation, ReadEvents):
                raise self.fail(
                    f"slot {slot}: after a restart {command} would be answered {actual[1]}, not {expected[1]}"
                )
        if slot % RESTORE_EVERY_SLOTS == 0:
            if fingerprint(self.twin) != fingerprint(state):
                raise self.fail(f"after slot {slot} the restored state differs")
            try:
                self.twin = LeaseState.restore(state.snapshot())
            except Malformed as error:
                raise self.fail(f"after slot {slot} the state cannot be restored: {error}") from error
            if _claims_by_task(self.twin) != _claims_by_task(state):  # the order affects the bounded deadlock search
                raise self.fail(f"after slot {slot} the claims of a flow are restored in another order")
