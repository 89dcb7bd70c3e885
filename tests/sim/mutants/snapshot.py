"""Mutants of snapshot creation and installation."""

from collections.abc import Iterator
from unittest import mock

from lessor.core.effects import Effects
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.tables.table import ChangeTracker

from ..checkers.p1_agreement import Agreement
from .registry import _mutant


@_mutant("a snapshot mixes two slots: changes between its slices are not encoded again", Agreement, 200)
def _slices_of_two_slots() -> Iterator[None]:
    def record_change(self: ChangeTracker, number: int, _: None) -> None:
        """Record it for the lease tables only."""
        dict.__setitem__(self, number, None)

    with mock.patch.object(ChangeTracker, "__setitem__", record_change):
        yield


@_mutant("a node that installs a snapshot keeps its own lease clock", Agreement, 300)
def _snapshot_without_clock() -> Iterator[None]:
    replace_state = Learner._replace_state

    def wrong(self: Learner, state: StateMachine, effects: Effects) -> None:
        state.header.base_ms = self.state.header.base_ms
        replace_state(self, state, effects)

    with mock.patch.object(Learner, "_replace_state", wrong):
        yield
