"""Mutants of absent waiters, waits for pools and hopeless permits."""

from dataclasses import replace
from typing import Any, Final
from unittest import mock

from lessor.client.sansio import acquire
from lessor.client.sansio.pings import PingScheduler
from lessor.client.sansio.protocol import Protocol
from lessor.core import limits
from lessor.core.gateway import Gateway
from lessor.core.gateway.connections import SessionConnections
from lessor.core.state.commands import marks as mark_commands
from lessor.core.state.commands.claims import ClaimCommands
from lessor.core.state.commands.endings import Endings
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord
from lessor.core.state.tables.marks.index import Window
from lessor.core.state.tables.passed_over import PassedOver
from lessor.core.state.tables.pools import Pools
from lessor.core.state.tables.queues import Queues
from lessor.core.state.tables.sessions import Session, Sessions
from lessor.core.state.waiters.absences import Absences
from lessor.core.state.waiters.base import Waiters
from lessor.core.state.waiters.deadlocks.detector import DeadlockDetector
from lessor.core.state.waiters.deadlocks.graph import WaitGraph
from lessor.core.state.waiters.permits import PermitWaiters
from lessor.core.state.waiters.pools import PoolWaiters
from lessor.core.state.waiters.scheduler import Scheduler
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import ReportDisconnects
from lessor.core.wire.resources import Resource

from ..checkers.p3_exclusion import Exclusion
from ..checkers.p7_fairness import Fairness
from ..checkers.p10_bounds import ResourceBounds
from ..full_model.checkers.p3_exclusion import FullModelExclusion
from ..full_model.checkers.p7_fairness import DeadlockDetection, FullModelFairness
from ..full_model.checkers.p10_bounds import FullModelBounds
from ..waiting import departure
from ..waiting.checkers import AbsentWaiters, DisturbedWaiters, FreshPermits, PermitQueues, PoolGrants
from .marks import Around, _wraps
from .transfer import QUIET

CALM: Final = {"nodes": 1, "older_copy": 0, "duration_ms": 3000, "loss": 0, "slow": 0, "crash_at_commit": 0}
QUEUES: Final = CALM | {"marks": 0, "names": 1, "waits_ms": (-1,), "try_share": 0, "hold_ms": 150}
DISCONNECTS: Final = QUEUES | {"fault_every_ms": 250, "disconnect_client": 60, "session_timeout_ms": 6000}
POOLS: Final = QUEUES | {"fault_every_ms": 0, "pool_share": 0.6, "wide": 896}
"""With a workload that nests many of its claims."""
POOL_DISCONNECTS: Final = POOLS | DISCONNECTS
PERMITS: Final = CALM | {"fault_every_ms": 0, "try_share": 0.3, "waits_ms": (300, 1500)}
STALLS: Final = PERMITS | {"fault_every_ms": 500, "stall_client": 60, "waits_ms": (-1,), "session_timeout_ms": 6000}


def _ending(kind: int) -> dict[str, Any]:
    return QUIET | {"marks": 0, "departure": kind}


# --- absent waiters --------------------------------------------------------------------------------------------------


@_wraps(Waiters, "_is_responsive", "a session is granted a lock during its grace", AbsentWaiters, **DISCONNECTS)
def _granted_in_grace(*_: Any) -> bool:
    return True


@_wraps(Sessions, "suspect", "a waiter is overtaken during its grace", Fairness, **DISCONNECTS)
def _overtaken_in_grace(suspect: Around, *args: Any) -> None:
    with mock.patch.object(limits, "ABSENCE_GRACE_MS", 300):
        suspect(*args)


@_wraps(PassedOver, "add", "only one waiter of an absent session is passed over", AbsentWaiters, **DISCONNECTS)
def _one_waiter_passed_over(add: Around, self: PassedOver, session: int, claims: Any) -> None:
    add(self, session, list(claims)[:1])


@_wraps(Absences, "_serve_past", "nobody is served when a waiter becomes absent", Fairness, **DISCONNECTS)
def _absence_serves_nobody(*_: Any) -> None:
    pass


@_wraps(PassedOver, "on_rejoined", "a shortlist misses a claim that has returned", Fairness, **DISCONNECTS)
def _shortlist_misses_return(*_: Any) -> None:
    pass


@_wraps(Absences, "pass_over", "an absent waiter stays first in its pool", FullModelFairness, **POOL_DISCONNECTS)
def _pool_misses_absence(pass_over: Around, *args: Any) -> None:
    with mock.patch.object(Queues, "refresh_pool"):
        pass_over(*args)


@_wraps(Absences, "on_return", "a pool overlooks a waiter that has returned", FullModelFairness, **POOL_DISCONNECTS)
def _pool_misses_return(on_return: Around, *args: Any) -> None:
    with mock.patch.object(Queues, "refresh_pool"):
        on_return(*args)


@_wraps(SessionConnections, "close", "a close is not reported", DisturbedWaiters, **_ending(departure.KILLED_WAITER))
def _close_unreported(*_: Any) -> Any:
    return []


@_wraps(StateMachine, "next_deadline_ms", "no timer ends a grace", DisturbedWaiters, **_ending(departure.KILLED_WAITER))
def _grace_without_timer(next_deadline_ms: Around, self: StateMachine) -> Any:
    with mock.patch.object(self.open_sessions, "unresponsive", {}):
        return next_deadline_ms(self)


@_wraps(Endings, "_expire", "an expiry is no evidence", DisturbedWaiters, **_ending(departure.SILENT_HOLDER))
def _expiry_is_no_evidence(_: Around, self: Endings, lease: ClaimRecord, cause: str) -> None:
    self.end(lease, "expired", cause, notify=True)


@_wraps(StateMachine, "_advance_clock", "a late ping is evidence", DisturbedWaiters, **_ending(departure.STALL))
def _late_ping_is_evidence(advance_clock: Around, self: StateMachine, clock_ms: int) -> None:
    advance_clock(self, clock_ms)
    for record in self.open_sessions.records():
        if record.expires_at_ms - clock_ms < record.timeout_ms * 0.65:
            self.open_sessions.suspect(record.session)


@_wraps(Gateway, "_report_disconnects", "open connections are reported too", AbsentWaiters, **DISCONNECTS)
def _open_connection_reported(report: Around, self: Gateway, effects: Any) -> None:
    if self._closed:
        self._term.connections.unreported |= dict.fromkeys(self._term.connections._by_session)
    report(self, effects)


@_wraps(StateMachine, "_report_disconnects", "a closed connection ends its leases", Exclusion, **DISCONNECTS)
def _close_ends_leases(apply: Around, self: StateMachine, report: ReportDisconnects) -> Any:
    result = apply(self, report)
    for claim in self.claims.records():
        if claim.token and claim.session in report.sessions:
            self.endings.end(claim, "expired")
    return result


@_wraps(Absences, "on_return", "a waiter returns to the end of its queue", Fairness, **DISCONNECTS)
def _returns_last(on_return: Around, self: Absences, session: Session) -> None:
    for claim in session.waiters.values():
        queues = self._claims.queues[claim.namespace]
        queues.dequeue(claim.claim, claim.resources)
        queues.enqueue(claim.claim, claim.resources)
    on_return(self, session)


@_wraps(Absences, "_reconsider", "a waiter that returns to a free lock is not served", Fairness, **DISCONNECTS)
def _returns_unserved(*_: Any) -> None:
    pass


@_wraps(Absences, "on_new_leader", "a grace runs on after a failover", DisturbedWaiters, **_ending(departure.FAILOVER))
def _grace_survives_failover(*_: Any) -> None:
    pass


@_wraps(
    PingScheduler, "send_keepalive", "a client does not answer an expiry", DisturbedWaiters, **_ending(departure.EXPIRY)
)
def _expiry_unanswered(*_: Any) -> None:
    pass


# --- pools -----------------------------------------------------------------------------------------------------------


@_wraps(ClaimCommands, "claim", "a plain lock overtakes a pool's waiter", FullModelFairness, **POOLS)
def _pool_overtaken(claim: Around, *args: Any, **kwargs: Any) -> Any:
    with mock.patch.object(Queues, "is_ready", _is_ready_without_pools):
        return claim(*args, **kwargs)


@_wraps(PoolWaiters, "pick", "waiters for one name starve a waiter for two", FullModelFairness, **POOLS)
def _pair_starved(pick: Around, *args: Any) -> Any:
    with mock.patch.object(Queues, "is_ready", _is_ready_without_pools if args[-1] == 1 else Queues.is_ready):
        return pick(*args)


def _is_ready_without_pools(self: Queues, claim: int, resources: tuple[Resource, ...]) -> bool:
    return all(self._is_ready_on(claim, resource) for resource in resources)


@_wraps(PoolWaiters, "_pick_for", "a waiter overlooks its pool's last name", FullModelFairness, **POOLS)
def _pool_name_idle(pick_for: Around, self: PoolWaiters, claim: ClaimRecord) -> Any:
    picked = pick_for(self, claim)
    return () if picked == self._claims.pools.names_of(claim)[-1:] else picked


@_wraps(PoolWaiters, "_pick_for", "a waiter for two names gets one", PoolGrants, **POOLS)
def _pool_count_ignored(pick_for: Around, *args: Any) -> Any:
    return pick_for(*args)[:1]


@_wraps(PoolWaiters, "pick", "a pool's name is granted although its parent is held", FullModelExclusion, **POOLS)
def _pool_ignores_parent(pick: Around, *args: Any) -> Any:
    with mock.patch.object(Queues, "_is_ready_on", lambda self, _, resource: not self.is_locked(resource.path)):
        return pick(*args)


@_wraps(acquire, "record_from_grant", "a client assumes that it got a pool's first names", PoolGrants, **POOLS)
def _pool_names_assumed(record: Around, call: Any, status: Any, *args: Any) -> Any:
    paths = tuple(name.path for name in call.operation.resources[: len(status.paths)])
    return record(call, replace(status, paths=paths), *args)


@_wraps(Pools, "adjust_waiters", "a pool outlives its waiters", FullModelBounds, also=(ResourceBounds,), **POOLS)
def _pool_leaks(adjust: Around, self: Pools, number: int, delta: int) -> None:
    adjust(self, number, abs(delta))


@_wraps(WaitGraph, "add_need", "one cycle through a pool is a deadlock", DeadlockDetection, **POOLS)
def _pool_cycle_is_deadlock(add_need: Around, self: WaitGraph, task: Any, _count: int, choices: Any) -> None:
    add_need(self, task, len(choices), choices)


@_wraps(DeadlockDetector, "_find_with_pools", "a pool is never deadlocked", DeadlockDetection, **POOLS)
def _pool_deadlock_missed(*_: Any) -> None:
    return None


@_wraps(WaitGraph, "add_need", "one name that can become free is enough for two", DeadlockDetection, **POOLS)
def _pair_deadlock_missed(add_need: Around, self: WaitGraph, task: Any, _count: int, choices: Any) -> None:
    add_need(self, task, 1, choices)


# --- permits ---------------------------------------------------------------------------------------------------------


@_wraps(Window, "fits_in_time", "a hopeless claim holds up the others", PermitQueues, **PERMITS)
def _hopeless_blocks(*_: Any) -> Any:
    return True, 0


@_wraps(Window, "fits_in_time", "a claim that would fit in time is overtaken", PermitQueues, **PERMITS)
def _hopeful_overtaken(fits_in_time: Around, self: Window, claim: ClaimRecord, resource: Resource) -> Any:
    return fits_in_time(self, replace(claim, ends_at_ms=claim.since_ms), resource)


@_wraps(Scheduler, "enqueue", "a hopeless claim fails at once", PermitQueues, **PERMITS)
def _hopeless_fails_early(enqueue: Around, self: Scheduler, claim: ClaimRecord, wait_ms: int) -> Any:
    result = enqueue(self, claim, wait_ms)
    if claim.hopeless:
        self.end_wait(claim, "timed_out", "timed_out", notify=True)
    return result


@_wraps(PermitWaiters, "_find_revivable", "a cleared permit gives no new hope", PermitQueues, **PERMITS)
def _hopeless_for_good(*_: Any) -> int:
    return INT_MAX


@_wraps(mark_commands, "estimate_ready_ms", "hopeless claims inflate `retry_after`", PermitQueues, **PERMITS)
def _retry_after_inflated(estimate: Around, header: Any, window: Window, absent: Any, call: Resource, ms: int) -> Any:
    units = sum(claim.resources[0].count for claim in (window.hopeless or {}).values())
    return estimate(header, window, absent, replace(call, count=call.count + units), ms)


@_wraps(Protocol, "permit_usable_until_ms", "a permit's age counts from when it is read", FreshPermits, **STALLS)
def _permits_saved_up(_: Around, self: Protocol, _permit: Any, window_ms: int) -> Any:
    return self.now_ms + window_ms
