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
from .base import Checker, exactly

if TYPE_CHECKING:
    from ..world import World

EVERY = 6


def _unordered(result: Result) -> object:
    """Return a result without the order in which claims below a path are described, which is undefined."""
    if isinstance(result, ClaimPage):
        return sorted(result.claims, key=lambda one: one.claim), result.waiting, result.revision, result.about
    return result


def _flows(state: LeaseState) -> object:
    return {flow: list(claims) for flow, claims in state.claims.chains.items()}


class WideRestored(Checker):
    """Keeps a twin of the state that is restored from a snapshot every few slots."""

    promise = "P1"
    wide = True

    def __init__(self, world: "World") -> None:
        """Start with the empty state."""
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
                other = self.twin.apply(slot, entry)
        except Exception as error:
            raise self.fail(f"slot {slot}: after a restart it could not be applied: {error!r}") from error
        if other.events != outcome.events:
            raise self.fail(
                f"slot {slot}: after a restart there would be the events {other.events}, not {outcome.events}"
            )
        if other.notices != outcome.notices:
            raise self.fail(f"slot {slot}: after a restart {other.notices} would be pushed, not {outcome.notices}")
        if wrongly_missed(state, outcome) or wrongly_missed(self.twin, other):
            raise self.fail(f"slot {slot}: events that a node keeps are reported as missed")
        for command, mine, its in zip(self.world.ledger.commands, outcome.answers, other.answers, strict=True):
            # each node has its own memory of events
            if _unordered(mine[1]) != _unordered(its[1]) and not isinstance(command.operation, ReadEvents):
                raise self.fail(f"slot {slot}: after a restart {command} would be answered {its[1]}, not {mine[1]}")
        if slot % EVERY == 0:
            if exactly(self.twin) != exactly(state):
                raise self.fail(f"after slot {slot} the restored state differs")
            try:
                self.twin = LeaseState.restore(state.snapshot())
            except Malformed as error:
                raise self.fail(f"after slot {slot} the state cannot be restored: {error}") from error
            if _flows(self.twin) != _flows(state):  # a search with a limit would find something else
                raise self.fail(f"after slot {slot} the claims of a flow are restored in another order")
