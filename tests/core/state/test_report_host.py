"""What a `ReportHost` does to the state: downtime moves the clock, and dead clients lose their sessions."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.errors import Corrupt
from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    Adopt,
    AttachSession,
    Break,
    Command,
    CreateNamespace,
    NamespaceConfig,
    Pin,
    Release,
    ReportHost,
    Unpin,
)
from lessor.core.wire.entries import Batch
from lessor.core.wire.results import NotHeld, SessionOpened

from ...support.leases import NAMESPACE, StateDriver, check_consistent, claim, replay_log
from ...support.tiers import mostly_deep, mostly_slow

HOUR_MS = 3_600_000


@pytest.fixture
def leases() -> StateDriver:
    return StateDriver(version=versions.LATEST)


def identify(leases: StateDriver, *sessions: int) -> tuple[int, ...]:
    found = map(leases.state.open_sessions.__getitem__, sessions)
    return tuple(number for item in found for number in (item.record.session, item.record.attach, item.proof))


def report(leases: StateDriver, dead: tuple[int, ...] = (), advance_to_ms: int = 0) -> None:
    leases.events.clear()
    leases.batch(Command(1, 0, 0, 0, ReportHost(advance_to_ms, dead)))
    check_consistent(leases.state)


def endings(leases: StateDriver) -> list[tuple[str, str]]:
    return [(event.kind, event.cause) for event in leases.events]


# --- downtime --------------------------------------------------------------------------------------------------------


def test_downtime_counts_toward_expiry_to_the_millisecond(leases: StateDriver) -> None:
    anna = leases.session(HOUR_MS)
    leases.claim(anna, "short", ttl_ms=5_000)
    leases.claim(anna, "long", ttl_ms=6_000)
    leases.lead()
    leases.advance(20)
    report(leases, advance_to_ms=5_000)
    assert endings(leases) == [("expired", "expired")]
    leases.advance(999)
    assert leases.holder("long")
    leases.advance(1)
    assert not leases.holder("long")


def test_a_repeated_or_stale_report_does_not_move_the_clock(leases: StateDriver) -> None:
    report(leases, advance_to_ms=5_000)
    report(leases, advance_to_ms=5_000)
    leases.lead()
    leases.advance(7)
    report(leases, advance_to_ms=5_000)
    leases.advance(1)
    assert leases.state.clock_ms == 5_008


@pytest.mark.parametrize("budget", [1, 100])
@pytest.mark.parametrize("ending", ["death", "ttl", "session", "lock delay", "waiter ahead"])
def test_nothing_is_granted_to_a_session_that_the_downtime_ends(
    leases: StateDriver, monkeypatch: pytest.MonkeyPatch, ending: str, budget: int
) -> None:
    """Its client would never learn of the grant, which would block the name for its whole TTL."""
    anna, ben = leases.session(2_000), leases.session(HOUR_MS)
    if ending == "lock delay":
        leases.execute(ben, CreateNamespace(NAMESPACE, NamespaceConfig(lock_delay_ms=1_000)))
    ttl_ms = {"session": 0, "death": HOUR_MS}.get(ending, 1_000)
    held = leases.claim(anna, "x", ttl_ms=ttl_ms)
    if ending == "lock delay":
        leases.execute(ben, Break(held.token, "it hangs"))
    for _ in range(3 if ending == "waiter ahead" else 1):
        leases.claim(leases.session(10_000), "x", ttl_ms=30_000, wait_ms=FOREVER)
    leases.claim(ben, "x", ttl_ms=30_000, wait_ms=FOREVER)
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", budget)
    monkeypatch.setattr(limits, "COMMAND_WORK_MIN", budget)
    report(leases, identify(leases, anna) if ending == "death" else (), advance_to_ms=10_000)
    for _ in range(20):
        leases.advance(0)
    assert [event.session for event in leases.events if event.kind == "granted"] == [ben]
    assert replay_log(leases.log).snapshot() == leases.state.snapshot()


def test_a_lease_outlives_a_session_that_the_downtime_ends(leases: StateDriver) -> None:  # P4
    leases.claim(leases.session(2_000), "x", ttl_ms=60_000)
    report(leases, advance_to_ms=10_000)
    assert endings(leases) == [("session_expired", "")]
    assert leases.holder("x")


def test_an_older_state_version_expires_the_sessions_last() -> None:  # P1
    leases = StateDriver(version=versions.DOWNTIME_ENDS_SESSIONS_FIRST - 1)
    leases.claim(leases.session(HOUR_MS), "x", ttl_ms=1_000)
    leases.claim(leases.session(10_000), "x", ttl_ms=30_000, wait_ms=FOREVER)
    report(leases, advance_to_ms=10_000)
    assert leases.pop_event_kinds() == ["expired", "granted", "session_expired"]


def test_a_waiter_granted_by_the_jump_gets_its_whole_ttl(leases: StateDriver) -> None:
    anna, ben = leases.session(HOUR_MS), leases.session(HOUR_MS)
    leases.claim(anna, "x", ttl_ms=1_000)
    leases.claim(ben, "x", ttl_ms=1_000, wait_ms=FOREVER)
    report(leases, advance_to_ms=60_000)
    assert [status.expires_at_ms for status in leases.pop_notices(ben)] == [61_000]


def test_downtime_does_not_use_up_a_session_grace(leases: StateDriver) -> None:
    anna = leases.session(1_000)
    leases.execute(anna, CreateNamespace(NAMESPACE, NamespaceConfig(session_grace_ms=2_000)))
    leases.lead()
    report(leases, advance_to_ms=60_000)
    assert leases.state.open_sessions[anna].record.expires_at_ms == 63_000


def test_the_timeline_stays_on_the_wall_clock(leases: StateDriver) -> None:
    anna, start_ms = leases.session(), 1_700_000_000_000
    leases.apply(Batch(leases.term, 0, (encode(leases.command(anna, claim("x"))),), start_ms))
    leases.lead()
    command = Command(1, 0, 0, 0, ReportHost(HOUR_MS, identify(leases, anna)))
    leases.apply(Batch(leases.term, 0, (encode(command),), start_ms + HOUR_MS))
    assert [row[2:5] for row in leases.state.intervals.rows] == [(start_ms, start_ms + HOUR_MS, "expired")]
    assert leases.state.intervals.now_ms == start_ms + HOUR_MS


# --- deaths ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ttl_ms", [0, 30_000])
@pytest.mark.parametrize("advance_to_ms", [0, 20_000, 60_000])
def test_a_dead_holder_loses_its_lease(leases: StateDriver, ttl_ms: int, advance_to_ms: int) -> None:
    anna = leases.session(10_000)
    leases.claim(anna, "x", ttl_ms=ttl_ms)
    report(leases, identify(leases, anna, anna), advance_to_ms)
    assert endings(leases) == [("expired", causes.HOLDER_DIED), ("session_closed", causes.HOLDER_DIED)]
    assert [tombstone.cause for tombstone in leases.describe("x").path_info[0].tombstones] == [causes.HOLDER_DIED]
    assert leases.state.context.stats.losses[causes.HOLDER_DIED] == 1
    assert (leases.state.sessions, leases.state.held) == (0, 0)


def test_the_lock_delay_starts_at_the_report(leases: StateDriver) -> None:
    anna, ben = leases.session(), leases.session(HOUR_MS)
    leases.execute(anna, CreateNamespace(NAMESPACE, NamespaceConfig(lock_delay_ms=500)))
    leases.claim(anna, "x", ttl_ms=1_000)
    leases.claim(ben, "x", wait_ms=FOREVER)
    report(leases, identify(leases, anna), 60_000)
    leases.advance(499)
    assert not leases.holder("x")
    leases.advance(1)
    assert leases.holding_token("x") == 2


@pytest.mark.parametrize("holder_dies", [True, False])
def test_no_dead_waiter_is_granted(leases: StateDriver, *, holder_dies: bool) -> None:
    anna, ben, carl = (leases.session(HOUR_MS) for _ in range(3))
    for session in (anna, ben, carl):
        leases.claim(session, "x", ttl_ms=1_000, wait_ms=FOREVER)
    report(leases, identify(leases, *([anna, ben] if holder_dies else [ben])), 1_000)
    assert [event.session for event in leases.events if event.kind == "granted"] == [carl]


def test_detached_and_adopted_leases_live_on(leases: StateDriver) -> None:
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "detached", ttl_ms=5_000, detached=True)
    leases.execute(ben, Adopt(leases.claim(anna, "adopted").token))
    report(leases, identify(leases, anna))
    leases.advance(4_999)
    assert leases.state.held == 2


def test_a_pinned_lease_lasts_until_it_is_unpinned(leases: StateDriver) -> None:
    anna, ben = leases.session(), leases.session(HOUR_MS)
    leases.claim(anna, "x")
    leases.execute(ben, Pin(NAMESPACE, ("x",), "operator"))
    report(leases, identify(leases, anna), 60_000)
    assert leases.holder("x")
    leases.execute(ben, Unpin(NAMESPACE, ("x",), "operator"))
    assert not leases.holder("x")


@pytest.mark.parametrize("new_key", [b"", b"n" * 16])
def test_a_session_that_was_taken_over_lives_on(leases: StateDriver, new_key: bytes) -> None:
    anna = leases.session(key=b"k" * 16)
    leases.claim(anna, "x")
    dead = identify(leases, anna)
    assert isinstance(leases.execute(0, AttachSession(anna, b"k" * 16, 1, 10_000, "", new_key)), SessionOpened)
    report(leases, dead)
    assert leases.events == []
    report(leases, identify(leases, anna))
    assert not leases.holder("x")


def test_unknown_sessions_and_wrong_proofs_are_ignored(leases: StateDriver) -> None:
    anna, attach, proof = identify(leases, leases.session())
    report(leases, (99, 0, 0, anna, attach, proof + 1, anna, attach + 1, proof))
    assert leases.events == []


def test_an_earlier_version_has_no_such_command() -> None:
    with pytest.raises(Corrupt):
        report(StateDriver(version=versions.HOST_REPORTS - 1))


# --- bounded work ----------------------------------------------------------------------------------------------------


def test_a_report_ends_a_bounded_number_of_claims(leases: StateDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 4)
    monkeypatch.setattr(limits, "COMMAND_WORK_MIN", 1)
    anna, ben = leases.session(), leases.session(HOUR_MS)
    for number in range(10):
        last = leases.claim(anna, f"a{number}")
        leases.claim(ben, f"b{number}", ttl_ms=1_000)
    report(leases, identify(leases, anna), 1_000)
    assert len(leases.events) == 4
    assert leases.execute(ben, Release(last.token)) == NotHeld()


@pytest.mark.parametrize("sweeps_max", mostly_slow([2, 1_000]))
@pytest.mark.parametrize("work", mostly_deep(mostly_slow([1, 3, 250])))
def test_replays_and_snapshots_agree(monkeypatch: pytest.MonkeyPatch, work: int, sweeps_max: int) -> None:
    for name, limit in (("ENTRY_WORK_MAX", work), ("COMMAND_WORK_MIN", 1), ("SWEEPS_MAX", sweeps_max)):
        monkeypatch.setattr(limits, name, limit)
    leases = StateDriver(version=versions.HOST_REPORTS)
    *dead, survivor = (leases.session(HOUR_MS) for _ in range(6))
    for index, session in enumerate([*dead, survivor]):
        leases.release(session, leases.claim(session, "stale", ttl_ms=100).token)
        for name in ("shared", f"own {index}", f"other {index}"):
            leases.claim(session, name, ttl_ms=HOUR_MS if name == "shared" else 1_000, wait_ms=FOREVER)
    copies: list[Any] = [StateMachine.restore(leases.state.snapshot())]
    report(leases, identify(leases, *dead), 5_000)
    assert len(leases.state.header.sweeps) <= sweeps_max
    for _ in range(40):
        for copy in copies:
            copy.apply(leases.state.applied_upto, leases.log[-1], responding=False)
            assert copy.snapshot() == leases.state.snapshot()
        copies.append(StateMachine.restore(leases.state.snapshot()))
        leases.advance(1)
    assert [event.session for event in leases.events if event.kind == "granted"] == [survivor]
    assert (leases.state.sessions, leases.state.held) == (1, 1)
    assert replay_log(leases.log).snapshot() == leases.state.snapshot()
