"""A report of a death ends what the dead client's verifier covers, and nothing else (P3, P4)."""

import pytest

from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire import commands as c
from lessor.core.wire.results import DeathsReported, Renewed
from lessor.core.wire.verifiers import derive_verifier

from ....support.backlogs import set_budget
from ....support.leases import NAMESPACE, StateDriver, check_consistent, claim
from ...support.quotas import Marked

SECRET, OTHER_SECRET, KEY = b"s" * 16, b"o" * 16, b"k" * 16
HOUR_MS, TIMEOUT_MS = 3_600_000, 10_000
DONE = DeathsReported((), is_complete=True)
IN_AND_AFTER_SESSION = pytest.mark.parametrize("after_ms", [0, TIMEOUT_MS])


@pytest.fixture
def service():
    service = StateDriver(version=versions.LATEST)
    yield service
    check_consistent(service.state)


def bind(service, secret=SECRET, key=b""):
    session = service.session(TIMEOUT_MS, key)
    service.execute(session, c.BindSession(derive_verifier(secret)))
    return session


def report(service, *secrets):
    """Report to a node that has restarted too, which must do the same (P1)."""
    restarted = StateMachine.restore(service.state.snapshot())
    service.events.clear()
    result = service.execute(0, c.ReportDeaths(secrets or (SECRET,)))
    assert restarted.apply(restarted.applied_upto + 1, service.log[-1]).events == service.events
    return result


def test_a_lease_that_is_renewed_from_a_later_session_lasts_until_its_own_holder_dies(service):
    lease = service.claim(first := bind(service), "x", ttl_ms=HOUR_MS)
    service.advance(TIMEOUT_MS)
    assert isinstance(service.execute(bind(service), c.Renew(lease.token, 0, first, 0)), Renewed)
    report(service, OTHER_SECRET, derive_verifier(SECRET).to_bytes(16), bytes(16))
    assert service.events == []
    assert report(service) == DONE
    assert (service.state.held, service.state.sessions) == (0, 0)


@IN_AND_AFTER_SESSION
def test_a_death_is_a_loss_and_the_lock_delay_applies(service, after_ms):
    service.execute(
        other := service.session(600_000), c.CreateNamespace(NAMESPACE, c.NamespaceConfig(lock_delay_ms=500))
    )
    service.claim(bind(service), "x", ttl_ms=HOUR_MS)
    service.claim(other, "x", wait_ms=c.FOREVER)
    service.advance(after_ms)
    report(service)
    assert (service.events[0].kind, service.events[0].cause) == ("expired", causes.HOLDER_DIED)
    assert service.holder("x") is None
    service.advance(500)
    assert service.holder("x").session == other
    assert report(service) == DONE
    assert service.events == []


@IN_AND_AFTER_SESSION
def test_detached_pinned_and_adopted_leases_stay(service, after_ms):
    session, other = bind(service), service.session(2 * TIMEOUT_MS)
    service.claim(session, "detached", ttl_ms=HOUR_MS, detached=True)
    service.claim(session, "pinned", ttl_ms=HOUR_MS)
    adopted = service.claim(session, "adopted", ttl_ms=HOUR_MS)
    service.advance(after_ms)
    service.execute(other, c.Pin(NAMESPACE, ("pinned",), "operator"))
    service.execute(other, c.Adopt(adopted.token))
    for _ in range(2):
        assert report(service) == DONE
        assert service.state.held == 3
        service.advance(2 * TIMEOUT_MS)


@IN_AND_AFTER_SESSION
def test_a_session_that_was_taken_over_survives_its_first_client(service, after_ms):
    service.claim(session := bind(service, key=KEY), "x", ttl_ms=HOUR_MS)
    late = service.command(session, c.BindSession(derive_verifier(SECRET)))
    service.execute(0, c.AttachSession(session, KEY, 1, TIMEOUT_MS, ""))
    service.batch(late)
    service.advance(after_ms)
    report(service)
    assert service.events == []


def test_no_lock_passes_between_clients_that_died_together(service):
    for secret in (SECRET, OTHER_SECRET):
        service.claim(bind(service, secret), "x", ttl_ms=HOUR_MS, wait_ms=c.FOREVER)
    report(service, SECRET, OTHER_SECRET)
    assert "granted" not in service.pop_event_kinds()


@IN_AND_AFTER_SESSION
@pytest.mark.parametrize("entries", [0, 20])
def test_a_report_is_incomplete_until_everything_has_ended(service, monkeypatch, after_ms, entries):  # P10
    set_budget(monkeypatch, 3)
    session = bind(service)
    for number in range(30):
        service.claim(session, str(number), ttl_ms=HOUR_MS)
    service.elapsed_ms += after_ms
    for _ in range(entries):
        service.batch()
    progress = [(report(service).is_complete, service.state.held) for _ in range(12)]
    assert progress[0][1] > 20
    assert {held for is_complete, held in progress if is_complete} == {0}


@IN_AND_AFTER_SESSION
def test_a_restricted_key_reports_only_its_own_clients(after_ms):
    service = Marked()
    session = service.execute_as("ann", c.OpenSession(KEY, TIMEOUT_MS, "")).session
    service.execute_as("ann", c.BindSession(derive_verifier(SECRET)), session)
    service.execute_as("ann", claim("x", ttl_ms=HOUR_MS), session)
    service.advance(after_ms)
    assert (service.state.open_sessions.get(session) is None) == bool(after_ms)
    assert service.execute_as("ben", c.ReportDeaths((OTHER_SECRET, SECRET))) == DeathsReported((1,), is_complete=True)
    assert service.state.held == 1
    assert service.execute_as("ann", c.ReportDeaths((SECRET,))) == DONE
    assert service.state.held == 0
