"""Mutants of event retention."""

from collections.abc import Iterator, Sequence
from typing import Any
from unittest import mock

from lessor.core.state.history.events import History
from lessor.core.wire.events import Event

from ..checkers.p1_agreement import Agreement
from ..disk import Disk
from .registry import _mutant, _replacing


@_mutant("saved events are saved again when the log is replayed", Agreement, 100)
def _events_doubled() -> Iterator[None]:
    """The events would be newer than the state if they were not saved in the same transactions."""

    def wrap(original: Any) -> Any:
        def lease_state(self: Disk) -> Any:
            state = original(self)
            if state.history.after(0):
                state.history.add(state.history.after(0)[-1:])
            return state

        return lease_state

    with _replacing(Disk, "lease_state", wrap):
        yield


@_mutant("events are lost at a restart or with a snapshot", Agreement, 100)
def _events_forgotten() -> Iterator[None]:
    def restore(self: History, events: Sequence[Event], revision: int) -> None:
        """Start without events."""

    with mock.patch.object(History, "restore", restore):
        yield
