"""Which leases the node of a local directory finds overdue, and what renewing them through a `ReportHost` does."""

from itertools import pairwise

import pytest

from lessor.core.errors import Corrupt
from lessor.core.state.overdue import HeldLease, OverdueLeases, list_held, measure_promises
from lessor.core.wire import versions
from lessor.core.wire.commands import FOREVER, Adopt, Break, Claim, Command, Ping, Release, ReportHost
from lessor.core.wire.resources import Resource

from ...support.leases import NAMESPACE, StateDriver, check_consistent

TTL_MS = 10_000


def hold(leases: StateDriver, name: str = "x", ttl_ms: int = TTL_MS, session_ms: int = 60_000) -> HeldLease:
    session = leases.session(timeout_ms=session_ms)
    leases.claim(session, name, ttl_ms=ttl_ms)
    return HeldLease(leases.holding_token(name), session, 0)


def keep(leases: StateDriver, lease: HeldLease, from_ms: int = 0) -> int:
    """Return the lease's new deadline, or 0 if it has ended."""
    leases.batch(Command(1, 0, 0, 0, ReportHost(0, (), (lease.token, lease.session, lease.attach), from_ms)))
    check_consistent(leases.state)
    claim = leases.state.claims.find_grant(lease.token)
    return 0 if claim is None else leases.state.claims.expires_at_ms(claim)


@pytest.mark.parametrize("session_ms", [1_000, 60_000])
def test_a_lease_is_renewed_even_if_it_has_outlived_its_session(session_ms: int) -> None:
    leases = StateDriver()
    lease = hold(leases, session_ms=session_ms)
    leases.advance(5_000)
    assert list_held(leases.state) == [lease]
    assert keep(leases, lease) == 5_000 + TTL_MS
    assert 0.99 * TTL_MS < measure_promises(leases.state, [lease])[lease] < TTL_MS


@pytest.mark.parametrize("ttl_ms", [TTL_MS, 0])
def test_a_late_report_helps_no_former_holder(ttl_ms: int) -> None:
    leases = StateDriver()
    taken, broken = hold(leases, "x", ttl_ms, TTL_MS), hold(leases, "y", ttl_ms, TTL_MS)
    other = leases.session(timeout_ms=TTL_MS)
    leases.execute(other, Adopt(taken.token))
    leases.execute(other, Break(broken.token, "enough"))
    leases.advance(5_000)
    assert (keep(leases, taken), keep(leases, broken)) == (TTL_MS, 0)
    assert measure_promises(leases.state, [taken, broken]) == {}


@pytest.mark.parametrize("ttl_ms", [TTL_MS, 0])
def test_max_hold_limits_a_renewal(ttl_ms: int) -> None:
    leases = StateDriver()
    session = leases.session()
    leases.execute(session, Claim(NAMESPACE, (Resource(("x",)),), "h", b"", ttl_ms, 0, False, max_hold_ms=12_000))
    assert keep(leases, HeldLease(leases.holding_token("x"), session, 0), 3_600_000) == 12_000


@pytest.mark.parametrize(("version", "ends_at_ms"), [(versions.KEPT_SESSIONS - 1, TTL_MS), (versions.LATEST, 15_000)])
def test_a_lease_without_a_ttl_is_kept_by_extending_its_session(version: int, ends_at_ms: int) -> None:
    leases, overdue = StateDriver(version=version), OverdueLeases()
    lease = hold(leases, ttl_ms=0, session_ms=TTL_MS)
    assert overdue.take(leases.state, 0) == []
    leases.advance(5_000)
    assert overdue.take(leases.state, 5_000) == [lease]
    assert keep(leases, lease) == ends_at_ms
    assert 0.99 * (ends_at_ms - 5_000) < measure_promises(leases.state, [lease])[lease] < ends_at_ms - 5_000
    leases.advance(ends_at_ms - 5_001)
    assert list_held(leases.state) == [lease]
    leases.advance(1)
    assert list_held(leases.state) == []


def test_a_session_that_only_its_node_extends_is_granted_nothing_until_it_returns() -> None:
    leases = StateDriver()
    paused, other = hold(leases, ttl_ms=0, session_ms=TTL_MS), hold(leases, "y", 60_000)
    leases.claim(paused.session, "y", ttl_ms=0, wait_ms=FOREVER)
    leases.advance(5_000)
    keep(leases, paused)
    leases.execute(other.session, Release(other.token))
    assert list_held(leases.state) == [paused]
    leases.execute(paused.session, Ping(()))
    assert [lease.session for lease in list_held(leases.state)] == [paused.session] * 2


def test_a_report_that_a_ping_has_overtaken_passes_nobody_over() -> None:
    leases = StateDriver()
    lease = hold(leases, ttl_ms=0, session_ms=TTL_MS)
    leases.advance(5_000)
    leases.execute(lease.session, Ping(()))
    keep(leases, lease)
    assert not leases.state.open_sessions.unresponsive


def test_an_earlier_state_version_keeps_nothing() -> None:
    leases = StateDriver(version=versions.KEPT_LEASES - 1)
    with pytest.raises(Corrupt):
        keep(leases, hold(leases))


def test_a_lease_becomes_overdue_while_the_log_is_quiet_unless_its_holder_renews() -> None:
    leases, overdue = StateDriver(), OverdueLeases()
    punctual = hold(leases)
    assert overdue.take(leases.state, 0) == []
    late = hold(leases, "y")
    assert overdue.take(leases.state, 3_300) == []
    leases.advance(3_300)
    leases.renew(punctual.session, punctual.token)
    found = [(now_ms, overdue.take(leases.state, now_ms)) for now_ms in range(3_400, 6_000, 100)]
    assert [item for item in found if item[1]] == [(4_000, [late]), (5_100, [late])]


@pytest.mark.parametrize("stall_ms", [3_000, 60_000])
def test_a_stall_of_the_node_delays_no_later_renewal(stall_ms: int) -> None:
    """The lease clock skips the stall, but the holder's deadline does not."""
    leases, overdue = StateDriver(), OverdueLeases()
    lease, renewed_ms = hold(leases), [0]
    overdue.take(leases.state, 0)
    for now_ms in range(stall_ms, stall_ms + 3 * TTL_MS, 100):
        leases.advance(100)
        if overdue.take(leases.state, now_ms):
            assert keep(leases, lease)
            renewed_ms.append(now_ms)
    assert renewed_ms[1] <= max(stall_ms, TTL_MS // 2)
    assert max(later - earlier for earlier, later in pairwise([*renewed_ms[1:], now_ms])) <= TTL_MS // 2
