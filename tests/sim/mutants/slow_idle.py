"""Mutants that mistake a slow cluster for an overloaded one."""

from collections.abc import Iterator
from unittest import mock

from lessor.client.sansio import send_window
from lessor.core import limits

from ..checkers.slow_idle import NothingRefused
from ..slow_idle import FLAT_NAMES, PATHS
from .registry import _mutant
from .transfer import QUIET


@_mutant("a client keeps few requests in flight unasked", NothingRefused, 3, changes=QUIET | {"slow_idle": FLAT_NAMES})
def _client_throttles_itself() -> Iterator[None]:
    with mock.patch.object(send_window, "WINDOW", 32):
        yield


@_mutant("a leader refuses work that fits into one slot", NothingRefused, 3, changes=QUIET | {"slow_idle": PATHS})
def _idle_leader_refuses() -> Iterator[None]:
    with mock.patch.object(limits, "GATEWAY_IN_FLIGHT_MAX", limits.BATCH_COMMANDS_MAX // 4):
        yield
