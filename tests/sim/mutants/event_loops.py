"""Mutants that keep too much or too little for an event loop that is blocked or has stopped."""

from collections.abc import Iterator
from typing import Any, Final
from unittest import mock

from lessor.client.sansio import event_loop
from lessor.client.sansio.event_loop import LoopState
from lessor.client.sansio.pings import PingScheduler

from ..checkers.event_loops import LiveLoopKeeps, StalledLoopLoses
from ..event_loops import HEALTHY_CLUSTER
from .registry import _mutant, _replacing
from .transfer import QUIET

LOOPS: Final = QUIET | {"event_loops": HEALTHY_CLUSTER}


@_mutant("a late loop renews nothing", LiveLoopKeeps, 20, changes=LOOPS)
def _late_loop_renews_nothing() -> Iterator[None]:
    with mock.patch.object(LoopState, "renews", lambda state, _: state is LoopState.ON_TIME):
        yield


@_mutant("a late loop never keeps its session", LiveLoopKeeps, 20, changes=LOOPS)
def _late_loop_drops_session() -> Iterator[None]:
    with mock.patch.object(LoopState, "keeps_session", lambda state, _: state is LoopState.ON_TIME):
        yield


@_mutant("a loop that resumes does not get its withheld ping", LiveLoopKeeps, 40, changes=LOOPS)
def _withheld_ping_forgotten() -> Iterator[None]:
    with mock.patch.object(PingScheduler, "resume", return_value=None):
        yield


@_mutant("a late loop renews leases without work", StalledLoopLoses, 20, changes=LOOPS)
def _late_loop_renews_all() -> Iterator[None]:
    with mock.patch.object(LoopState, "renews", lambda state, _: state is not LoopState.STOPPED):
        yield


@_mutant("a stalled loop always keeps its session", StalledLoopLoses, 20, changes=LOOPS)
def _stalled_loop_keeps_session() -> Iterator[None]:
    with mock.patch.object(LoopState, "keeps_session", return_value=True):
        yield


@_mutant("a stopped loop passes for a late one", StalledLoopLoses, 20, changes=LOOPS)
def _stopped_loop_unnoticed() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda now_ms, **loop: original(now_ms, **loop | {"is_running": True})

    with _replacing(event_loop, "classify_loop", wrap):
        yield
