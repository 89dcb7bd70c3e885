"""Mutants that stop expiry in a slow or quiet cluster."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

from lessor.core import limits
from lessor.core.paxos.leader import LeaderTerm

from ..checkers.p13_expiry import BoundedExpiry
from ..idle_lease import KILLED
from ..slowdown import OVERLOAD, SLOW_DISKS
from .registry import _mutant, _replacing
from .transfer import QUIET


@_mutant("no time counts while any slot is overdue", BoundedExpiry, 10, changes=QUIET | {"slowdown": SLOW_DISKS})
def _slow_slots_stop_the_clock() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        def advance(self: LeaderTerm, gap_ms: int) -> None:
            ages_ms = [self.heartbeat_at_ms - first_sent_ms for _, first_sent_ms, _ in self.in_flight.values()]
            original(self, 0 if max(ages_ms, default=0) > limits.LEADER_STALL_MS else gap_ms)

        return advance

    with _replacing(LeaderTerm, "advance_clock", wrap):
        yield


@_mutant("no time counts while any command is queued", BoundedExpiry, 10, changes=QUIET | {"slowdown": OVERLOAD})
def _a_queue_stops_the_clock() -> Iterator[None]:
    def wrap(original: Any) -> Any:
        return lambda self, gap_ms: original(self, 0 if self.pending else gap_ms)

    with _replacing(LeaderTerm, "advance_clock", wrap):
        yield


@_mutant("a quiet leader does not log its clock", BoundedExpiry, 3, changes=QUIET | {"idle_lease": KILLED})
def _quiet_clock_not_logged() -> Iterator[None]:
    with mock.patch.object(limits, "CLOCK_RECORD_MS", 10**12):
        yield
