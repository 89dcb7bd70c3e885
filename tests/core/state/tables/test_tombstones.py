"""Tombstones: an ended lease stays readable with its reason, and its names stay closed for the lock delay."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes
from lessor.core.wire.commands import FOREVER, Break, Claim, CreateNamespace, NamespaceConfig
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, Denied, Failed, Tombstone

from ....support.leases import StateDriver, check_consistent


class Service(StateDriver):
    """A state with one namespace that has a 500 ms lock delay and one that has none."""

    def __init__(self) -> None:
        super().__init__()
        self.anna, self.ben = self.session(timeout_ms=600_000), self.session(timeout_ms=600_000)
        self.execute(self.anna, CreateNamespace("slow", NamespaceConfig(lock_delay_ms=500)))

    def advance(self, ms: int) -> None:
        super().advance(ms)
        check_consistent(self.state)

    def tombstone(self, name: str, namespace: str = "default") -> Tombstone | None:
        [about] = self.describe(name, namespace).path_info
        return about.tombstones[0] if about.tombstones else None

    def claim_with_delay(self, session: int, *resources: Resource, ttl_ms: int = 0, wait_ms: int = FOREVER) -> Any:
        return self.execute(session, Claim("slow", resources, "h", b"", ttl_ms, wait_ms, detached=False))


X = Resource(("x",))


def test_an_expired_lease_is_readable_until_its_name_is_granted_again() -> None:  # TrexLock
    service = Service()
    service.claim(service.anna, "x", ttl_ms=1000)
    service.advance(1000)
    expected = Tombstone(
        1, "holder of x", 1, since_ms=0, ended_at_ms=1000, closed_until_ms=0, reason="", cause=causes.EXPIRED
    )
    assert service.tombstone("x") == expected
    service.claim(service.ben, "y")
    assert service.tombstone("x") == expected
    service.claim(service.ben, "x")
    assert service.tombstone("x") is None


def test_a_tombstone_is_eventually_dropped() -> None:  # P10
    service = Service()
    service.claim(service.anna, "x", ttl_ms=1000)
    service.advance(1000)
    service.advance(limits.TOMBSTONE_RETENTION_MS - 1)
    assert service.tombstone("x") is not None
    service.advance(1)
    assert service.tombstone("x") is None
    assert len(service.state.tombstones) == 0


def test_a_released_lease_leaves_nothing_behind() -> None:  # P10
    service = Service()
    service.claim(service.anna, "x", ttl_ms=1000)
    service.release(service.anna, 1)
    assert service.tombstone("x") is None
    gone = service.session()
    service.claim(gone, "x")
    service.close(gone)
    assert service.tombstone("x") is None
    assert len(service.state.tombstones) == 0


def test_the_reason_of_a_broken_lease_is_in_the_notice_the_description_and_the_status() -> None:  # P8
    service = Service()
    service.claim(service.anna, "x", ttl_ms=1000)
    service.execute(service.ben, Break(1, "it hung"))
    assert [status.reason for status in service.pop_notices(service.anna)] == ["it hung"]
    result = service.tombstone("x")
    assert result is not None
    assert result.reason == "it hung"
    assert service.ping(service.anna, 1).claims[0].reason == "it hung"
    assert service.events[-1].why == "it hung"


def test_a_maximum_hold_ends_a_lease_however_often_it_is_renewed() -> None:
    service = Service()
    request = Claim("default", (X,), "h", b"", 1000, 0, detached=False, max_hold_ms=2500)
    held: Any = service.execute(service.anna, request)
    assert held.hold_until_ms == 2500
    for expected in (1900, 2500, 2500):
        service.advance(900 if expected == 1900 else 700)
        assert service.renew(service.anna, held.token).expires_at_ms == expected  # type: ignore[union-attr]
    service.advance(200)
    [notices] = service.pop_notices(service.anna)
    assert (notices.phase, format_reason(notices)) == (ClaimPhase.GONE, "it was held for as long as it may be")


@pytest.mark.parametrize("end", ["expired", "broken", "its session expired"])
def test_after_an_expiry_or_break_the_name_is_closed_for_the_lock_delay(end: str) -> None:  # Consul
    service = Service()
    gone = service.session(timeout_ms=1000 if end == "its session expired" else 600_000)
    service.claim_with_delay(gone, X, ttl_ms=1000 if end == "expired" else 0)
    service.claim_with_delay(service.ben, X)
    service.advance(1000)
    if end == "broken":
        service.execute(service.ben, Break(1, "broken"))
    result = service.tombstone("x", "slow")
    assert result is not None
    assert (format_reason(result), result.closed_until_ms) == (end, 1500)
    denied = service.claim_with_delay(service.anna, X, wait_ms=0)
    assert denied == replace(denied, holder="", token=0, expires_at_ms=1500), "closed although nobody holds it"
    expected = f"'x' in namespace 'slow' stays closed for a while: a lease of 'h' ended there, {end}"
    assert format_reason(denied) == expected
    service.advance(499)
    assert service.pop_notices(service.ben) == []
    service.advance(1)
    assert [status.phase for status in service.pop_notices(service.ben)] == [ClaimPhase.HELD]
    assert service.tombstone("x", "slow") is None


def test_a_claim_on_a_closed_name_is_denied_without_a_holder() -> None:
    service = Service()
    service.claim_with_delay(service.anna, X, ttl_ms=1000)
    service.advance(1000)
    denied = service.claim_with_delay(service.ben, X, wait_ms=0)
    assert (denied.holder, denied.token) == ("", 0)
    assert "'x' in namespace 'slow' stays closed" in format_reason(denied)


def test_a_denial_because_of_a_claim_below_the_path_says_so() -> None:
    service = Service()
    service.claim_with_delay(service.anna, Resource(("x", "below")))
    for path, named in ((("x",), "something below 'x' in namespace 'slow'"), ((), "below the whole namespace 'slow'")):
        denied = service.claim_with_delay(service.ben, Resource(("y",)), Resource(path), wait_ms=0)
        assert (denied.holder, denied.token, denied.expires_at_ms) == ("", 0, 0)
        assert named in format_reason(denied)


def test_a_release_opens_the_name_at_once() -> None:
    service = Service()
    service.claim_with_delay(service.anna, X)
    service.claim_with_delay(service.ben, X)
    service.release(service.anna, 1)
    assert [status.phase for status in service.pop_notices(service.ben)] == [ClaimPhase.HELD]


def test_a_closed_name_blocks_overlapping_claims_unless_both_are_readers() -> None:
    service = Service()
    service.claim_with_delay(service.anna, Resource(("x", "1")), ttl_ms=1000)
    service.claim_with_delay(service.anna, Resource(("y",), Mode.READ), ttl_ms=1000)
    service.advance(1000)
    for path in ((), ("x",), ("x", "1", "a")):
        assert isinstance(service.claim_with_delay(service.ben, Resource(path), wait_ms=0), Denied)
    assert isinstance(service.claim_with_delay(service.ben, Resource(("x", "2")), wait_ms=0), ClaimStatus)
    assert isinstance(service.claim_with_delay(service.ben, Resource(("y",), Mode.READ), wait_ms=0), ClaimStatus)


def test_units_of_an_expired_claim_stay_taken_during_the_lock_delay() -> None:
    service = Service()
    service.claim_with_delay(service.anna, Resource(("s",), Mode.COUNT, 2, 3), ttl_ms=1000)
    service.claim_with_delay(service.ben, Resource(("s",), Mode.COUNT, 1, 3))
    service.advance(1000)
    assert isinstance(service.claim_with_delay(service.ben, Resource(("s",), Mode.COUNT, 1, 3), wait_ms=0), Denied)
    service.advance(500)
    assert isinstance(service.claim_with_delay(service.ben, Resource(("s",), Mode.COUNT, 2, 3), wait_ms=0), ClaimStatus)


def test_a_wait_that_times_out_when_the_name_opens_is_granted() -> None:  # P7
    service = Service()
    service.claim_with_delay(service.anna, X, ttl_ms=1000)
    service.claim_with_delay(service.ben, X, wait_ms=1500)
    service.advance(1000)
    service.advance(500)
    assert [status.phase for status in service.pop_notices(service.ben)] == [ClaimPhase.HELD]


def test_only_the_latest_tombstones_are_retained(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "TOMBSTONES_MAX", 3)
    service = Service()
    for number in range(9):
        service.claim(service.anna, f"x{number}", ttl_ms=1000)
    service.advance(1000)
    assert [number for number in range(9) if service.tombstone(f"x{number}")] == [6, 7, 8]
    assert len(service.state.tombstones) == 3


def test_a_closed_name_does_not_retain_other_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "TOMBSTONES_MAX", 3)
    service = Service()
    service.claim_with_delay(service.anna, X, ttl_ms=1000)
    for number in range(9):
        service.claim(service.anna, f"x{number}", ttl_ms=1001)
    service.advance(1001)
    assert [number for number in range(9) if service.tombstone(f"x{number}")] == [6, 7, 8]
    assert service.tombstone("x", "slow") is not None, "what is closed is not forgotten for it"
    service.advance(500)
    assert service.tombstone("x", "slow") is None, "it is the oldest, and now it is open"
    assert [number for number in range(9) if service.tombstone(f"x{number}")] == [6, 7, 8]


def test_tombstones_behind_a_closed_name_are_dropped_on_time(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "TOMBSTONE_RETENTION_MS", 100)
    service = Service()
    service.claim_with_delay(service.anna, X, ttl_ms=1000)
    service.claim(service.anna, "y", ttl_ms=1001)
    service.advance(1001)
    service.advance(99)
    assert service.tombstone("y") is not None
    service.advance(1)
    assert service.tombstone("y") is None
    assert service.tombstone("x", "slow") is not None
    service.advance(400)
    assert len(service.state.tombstones) == 0


def test_a_closed_name_counts_as_a_claim_of_its_namespace_until_it_opens() -> None:  # P10
    service = Service()
    service.execute(service.anna, CreateNamespace("few", NamespaceConfig(lock_delay_ms=500, claims_max=3)))

    def take(name: str, session: int = service.anna) -> Any:
        return service.execute(session, Claim("few", (Resource((name,)),), "h", b"", 1000, 0, detached=False))

    for name in "abc":
        assert isinstance(take(name), ClaimStatus)
    service.advance(1000)
    assert take("d").code == "too_many"
    service.advance(499)
    assert take("d").code == "too_many"
    service.advance(1)
    assert isinstance(take("d"), ClaimStatus)


def test_closed_names_also_count_towards_the_global_claim_limit(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "CLAIMS_MAX", 2)
    service = Service()
    service.claim_with_delay(service.anna, X, ttl_ms=1000)
    service.advance(1000)
    service.claim(service.anna, "y")
    again = StateDriver(StateMachine.restore(service.state.snapshot()))
    for leases in (service, again):
        refused = leases.claim(service.anna, "z")
        assert isinstance(refused, Failed)
        leases.advance(500)
        assert isinstance(leases.claim(service.anna, "z"), ClaimStatus)
