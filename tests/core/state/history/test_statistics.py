"""State machine statistics for monitoring."""

from collections import Counter
from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.histogram import Histogram
from lessor.core.state.history.statistics import LOSS_CAUSES, QUEUE_POSITION_BUCKETS, Statistics
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.commands import (
    FOREVER,
    AdjustPermit,
    Adopt,
    Break,
    Cancel,
    Claim,
    ClaimPermits,
    Command,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DropNamespace,
    EndSession,
    NamespaceConfig,
    Pin,
    Release,
    ReportHost,
    Unpin,
)
from lessor.core.wire.entries import Batch
from lessor.core.wire.messages import Chosen, SnapshotNeeded
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Throttled

from ....support.leases import NAMESPACE, StateDriver, sample_history
from ....support.marks import mark, once, permit, permits
from ...support.learners import CheckedLearner, vote
from ...support.quotas import Marked
from ...support.snapshots import PEER, make_chunk

HOUR_MS = 3_600_000
HOURLY = permit("hourly", limit=1, per_ms=HOUR_MS)
ONE_OR_SEVERAL_LIMITS = pytest.mark.parametrize(
    "call", [HOURLY, permits(permit("short", limit=1), HOURLY)], ids=["one limit", "two limits"]
)


def bucket_counts(histogram: Histogram) -> dict[float, int]:
    """Return the count in each bucket, keyed by upper bound; the overflow bucket's is infinity."""
    bounds = (*histogram.bounds, float("inf"))
    return {bound: count for bound, count in zip(bounds, histogram.counts, strict=True) if count}


def test_bucket_bounds_are_inclusive() -> None:
    histogram = Histogram((0, 10))
    for value in (0, 1, 10, 10.5, 99):
        histogram.observe(value)
    assert histogram.counts == [1, 2, 2]
    assert histogram.total == 120.5


def test_waits_holds_and_queue_positions_are_counted_on_the_lease_clock() -> None:
    leases = StateDriver()
    anna, ben = leases.session(timeout_ms=60_000), leases.session(timeout_ms=60_000)
    held = leases.claim(anna, "x")
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.advance(250)
    leases.release(anna, held.token)
    stats = leases.state.context.stats
    assert bucket_counts(stats.waits_ms) == {0: 1, 300: 1}
    assert bucket_counts(stats.holds_ms) == {300: 1}
    assert stats.waits_ms.total == stats.holds_ms.total == 250
    assert bucket_counts(stats.queue_positions) == {0: 1, 1: 1}


def rate_limit_counts(service: Marked) -> tuple[dict[float, int], int]:
    """Return the buckets of the waits for permits, and the number of refusals."""
    stats = service.state.context.stats
    return bucket_counts(stats.permit_waits_ms), stats.permit_refusals


@ONE_OR_SEVERAL_LIMITS
def test_a_call_that_passes_its_rate_limits_records_one_wait(call: Claim | ClaimPermits) -> None:
    service = Marked()
    service.run(call)
    service.run(replace(call, wait_ms=FOREVER))
    assert rate_limit_counts(service) == ({0: 1}, 0)
    service.advance(HOUR_MS)
    assert rate_limit_counts(service) == ({0: 1, HOUR_MS: 1}, 0)
    assert service.state.context.stats.permit_waits_ms.total == HOUR_MS
    assert bucket_counts(service.state.context.stats.waits_ms) == {}


@ONE_OR_SEVERAL_LIMITS
def test_a_refused_call_counts_once_and_records_no_wait(call: Claim | ClaimPermits) -> None:
    service = Marked()
    service.run(call)
    assert isinstance(service.run(call), Throttled)
    assert rate_limit_counts(service) == ({0: 1}, 1)


@ONE_OR_SEVERAL_LIMITS
def test_a_call_that_times_out_is_counted_by_its_last_attempt(call: Claim | ClaimPermits) -> None:
    """A client follows a timeout with a claim that does not wait, to learn when to retry."""
    service = Marked()
    service.run(call)
    service.run(replace(call, wait_ms=500))
    service.advance(500)
    assert service.state.context.stats.events["timed_out"] == 1
    assert rate_limit_counts(service) == ({0: 1}, 0)
    service.run(call)
    assert rate_limit_counts(service) == ({0: 1}, 1)


def test_cancelled_waits_and_adjusted_costs_are_not_counted() -> None:
    service = Marked()
    granted = service.run(HOURLY)
    service.run(Cancel(service.run(replace(HOURLY, wait_ms=FOREVER)).claim))
    service.run(AdjustPermit("default", ("hourly",), granted.token, 2))
    assert service.state.context.stats.events["cancelled"] == 1
    assert rate_limit_counts(service) == ({0: 1}, 0)


def test_locks_semaphores_and_other_marks_are_not_counted_as_rate_limits() -> None:
    service = Marked()
    lock = Claim("default", (Resource(("lock",)),), "h", b"", 0, 0, detached=False)
    semaphore = replace(lock, resources=(Resource(("semaphore",), Mode.COUNT, 1, 1),))
    for claim in (lock, semaphore, once("once")):
        held = service.run(claim)
        service.run(claim)
        service.run(replace(claim, wait_ms=FOREVER))
        service.advance(100)
        service.run(Release(held.token))
    service.run(mark("every"))
    service.run(mark("every"))
    assert bucket_counts(service.state.context.stats.waits_ms) == {0: 3, 100: 3}
    assert rate_limit_counts(service) == ({}, 0)


def test_a_late_expiry_records_its_delay() -> None:
    leases = StateDriver()
    leases.claim(leases.session(timeout_ms=60_000), "late", ttl_ms=1000)
    leases.advance(1250)
    assert bucket_counts(leases.state.context.stats.lateness_ms) == {300: 1}


def test_each_loss_is_counted_by_its_reason() -> None:
    leases = StateDriver(version=versions.LATEST)
    anna, ben = leases.session(timeout_ms=60_000), leases.session(timeout_ms=60_000)
    idle, ended = leases.session(timeout_ms=1000), leases.session()
    leases.claim(idle, "no ttl")
    leases.claim(ended, "ended")
    leases.claim(anna, "expired", ttl_ms=1000)
    leases.claim(anna, "pinned", ttl_ms=1000)
    leases.execute(anna, Claim(NAMESPACE, (Resource(("long",)),), "", b"", 0, 0, detached=False, max_hold_ms=1000))
    leases.execute(anna, Pin(NAMESPACE, ("pinned",), "e"))
    taken, broken = leases.claim(anna, "taken"), leases.claim(anna, "broken")
    leases.execute(anna, CreateSemaphore(NAMESPACE, ("s",), 1, b""))
    leases.execute(anna, Claim(NAMESPACE, (Resource(("s",), Mode.COUNT, 1),), "", b"", 0, 0, detached=False))
    leases.execute(anna, CreateNamespace("other", NamespaceConfig()))
    leases.claim(anna, "dropped", namespace="other")
    leases.advance(1000)
    leases.execute(ben, Adopt(taken.token))
    leases.execute(ben, Adopt(taken.token))  # changes nothing
    leases.execute(ben, Break(broken.token, ""))
    leases.execute(ben, EndSession(ended))
    leases.execute(ben, Release(leases.claim(ben, "hung").token, loss="no_progress"))
    leases.execute(ben, Unpin(NAMESPACE, ("pinned",), "e"))
    leases.execute(ben, DeleteSemaphore(NAMESPACE, ("s",), force=True))
    leases.execute(ben, DropNamespace("other", force=True))
    leases.batch(Command(1, 0, 0, 0, ReportHost(0, (ben, 0, leases.state.open_sessions[ben].proof))))
    assert leases.state.context.stats.losses == dict.fromkeys(LOSS_CAUSES, 1)


def test_the_statistics_agree_with_the_events_of_a_long_history() -> None:
    history = sample_history()
    stats = history.state.context.stats
    kinds = Counter(event.kind for event in history.events)
    assert +stats.events == kinds
    assert sum(stats.waits_ms.counts) == kinds["granted"]
    assert sum(stats.holds_ms.counts) == kinds["released"] + kinds["expired"] + kinds["broken"]
    assert sum(stats.losses.values()) == kinds["expired"] + kinds["broken"] + kinds["adopted"]
    assert stats.leaders == 2
    assert sum(stats.batch_commands.counts) == sum(isinstance(entry, Batch) for entry in history.log)


def test_no_decision_depends_on_the_statistics() -> None:
    """Nodes start counting at different slots and must reach the same state (P1)."""
    history, other = sample_history(), StateMachine()
    for slot, entry in enumerate(history.log, 1):
        other.context.stats = Statistics()
        other.apply(slot, entry)
    assert other.context.stats.events != history.state.context.stats.events
    assert other.snapshot() == history.state.snapshot()


def test_all_causes_and_kinds_start_at_zero() -> None:
    """Monitoring can notice a first loss only if the counter was zero before."""
    stats = Statistics()
    assert set(stats.losses.values()) == set(stats.events.values()) == {0}
    assert QUEUE_POSITION_BUCKETS[-1] == limits.WAITERS_COUNTED_MAX - 1


def test_the_statistics_continue_after_a_snapshot() -> None:
    learner = CheckedLearner.at()
    for slot in (1, 2):
        learner.step(Chosen(vote(slot)))
    learner.step(SnapshotNeeded(PEER))
    learner.step(make_chunk(6, 0, 10**6))
    learner.step(Chosen(vote(7)))
    assert learner.applied_upto == 7
    assert +learner.core.state.context.stats.events == Counter(session_opened=2)  # from slots 2 and 7
