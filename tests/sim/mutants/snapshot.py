"""Mutants of snapshot creation and installation."""

from collections.abc import Callable, Iterator
from unittest import mock

from lessor.core.effects import Effects
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.table import ChangeTracker
from lessor.core.wire.messages import SnapshotChunk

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
    install = Learner._on_chunk

    def wrong(self: Learner, chunk: SnapshotChunk, effects: Effects) -> None:
        before = self.state.header.base_ms
        with mock.patch.object(StateMachine, "restore", _with_base(before)):
            install(self, chunk, effects)

    with mock.patch.object(Learner, "_on_chunk", wrong):
        yield


def _with_base(base_ms: int) -> Callable[[bytes | bytearray], StateMachine]:
    restore = StateMachine.restore

    def wrong(data: bytes | bytearray) -> StateMachine:
        state = restore(data)
        state.header.base_ms = base_ms
        return state

    return wrong
