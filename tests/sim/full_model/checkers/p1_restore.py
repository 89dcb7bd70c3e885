"""P1 for restored states: a state restored from a snapshot behaves exactly like the original."""

from contextlib import nullcontext
from typing import TYPE_CHECKING

from lessor.core.errors import Malformed
from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.wire import versions
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import ClaimPage, RecordPage, Result

from ....support.model.history_checks import find_false_gaps
from ....support.old_logs import INSPECTIONS
from ....support.other_python import different_unicode_version
from ...checkers.base import Checker, fingerprint

if TYPE_CHECKING:
    from ...world import World

RESTORE_EVERY_SLOTS = 6

_NODE_LOCAL = (ReadEvents, *INSPECTIONS)
"""Queries that depend on a node's own history, or on the order of its indexes."""

_PAGE_LIMITS = ("LIST_PAGE_MAX", "LIST_SEARCH_MAX", "QUERY_SLICE_WORK_MAX")


def _unordered(result: Result) -> object:
    """Normalize a result: the order of claims below a path is undefined."""
    if isinstance(result, ClaimPage):
        return sorted(result.claims, key=lambda claim: claim.claim), result.waiting, result.revision, result.path_info
    return result


def _claims_by_task(state: StateMachine) -> object:
    return {task: list(claims) for task, claims in state.claims.by_task.items()}


class RestoreEquivalence(Checker):
    """Keeps a replica of the state that is restored from a snapshot every few slots."""

    guarantee = "P1"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.replica = StateMachine()

    def founded(self) -> None:
        """Start with the state that an operator has made."""
        self.replica = StateMachine.restore(self.world.referee.state.snapshot())

    def _is_cut_short(self, *results: Result) -> bool:
        """Return whether a reduced limit may have ended a page. Where it does so depends on the node's indexes."""
        is_reduced = any(name in _PAGE_LIMITS for name, _ in self.world.options.limits)
        return is_reduced and any(isinstance(result, ClaimPage | RecordPage) and result.cursor for result in results)

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Apply the slot to the replica, too, and compare all effects."""
        state = self.world.referee.state
        try:
            with different_unicode_version() if state.header.version >= versions.REASON_CODES else nullcontext():
                replica_outcome = self.replica.apply(slot, entry)
        except Exception as error:
            raise self.fail(f"slot {slot}: after a restart it could not be applied: {error!r}") from error
        if replica_outcome.events != outcome.events:
            raise self.fail(
                f"slot {slot}: after a restart there would be the events {replica_outcome.events}, not {outcome.events}"
            )
        if replica_outcome.notices != outcome.notices:
            raise self.fail(
                f"slot {slot}: after a restart {replica_outcome.notices} would be pushed, not {outcome.notices}"
            )
        if find_false_gaps(state, outcome) or find_false_gaps(self.replica, replica_outcome):
            raise self.fail(f"slot {slot}: events that a node keeps are reported as missed")
        for command, expected, actual in zip(
            self.world.ledger.commands, outcome.responses, replica_outcome.responses, strict=True
        ):
            if isinstance(command.operation, _NODE_LOCAL) or self._is_cut_short(expected[1], actual[1]):
                continue
            if _unordered(expected[1]) != _unordered(actual[1]):
                raise self.fail(f"slot {slot}: after a restart {command} would return {actual[1]}, not {expected[1]}")
        if slot % RESTORE_EVERY_SLOTS == 0:
            if fingerprint(self.replica) != fingerprint(state):
                raise self.fail(f"after slot {slot} the restored state differs")
            try:
                self.replica = StateMachine.restore(state.snapshot())
            except Malformed as error:
                raise self.fail(f"after slot {slot} the state cannot be restored: {error}") from error
            if _claims_by_task(self.replica) != _claims_by_task(state):  # the order affects the bounded deadlock search
                raise self.fail(f"after slot {slot} the claims of a flow are restored in another order")
