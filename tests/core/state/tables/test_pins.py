"""Pins: a lease on a pinned path does not expire, whoever holds it now or later (Juju's stable leadership)."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire.commands import Adopt, Claim, ListRecords, Pin, Unpin
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Done, Failed, RecordPage

from ....support.leases import StateDriver, check_consistent


class Service(StateDriver):
    """A state with helpers to pin and unpin a name, `x` by default."""

    def __init__(self) -> None:
        super().__init__()
        self.anna, self.ben = self.session(timeout_ms=600_000), self.session(timeout_ms=600_000)

    def pin(self, entity: str, name: str = "x") -> Any:
        return self.execute(self.anna, Pin("default", (name,), entity))

    def unpin(self, entity: str, name: str = "x") -> Any:
        done = self.execute(self.anna, Unpin("default", (name,), entity))
        check_consistent(self.state)
        return done

    def advance(self, ms: int) -> None:
        super().advance(ms)
        check_consistent(self.state)


def test_a_pinned_lease_does_not_expire_until_its_last_pin_is_gone() -> None:
    service = Service()
    service.claim(service.ben, "x", ttl_ms=1000)
    assert service.pin("machine-1") == service.pin("machine-2") == Done(changed=True)
    assert service.pin("machine-1") == Done(changed=False)
    service.advance(5000)
    service.unpin("machine-1")
    assert service.holding_token("x") == 1
    service.unpin("machine-2")
    assert service.holder("x") is None
    ended = [status for status in service.pop_notices(service.ben) if not status.pinned]
    assert list(map(format_reason, ended)) == ["it was overdue, and its last pin is gone"]


def test_a_lease_unpinned_in_time_lasts_until_its_deadline() -> None:  # P4
    service = Service()
    service.claim(service.ben, "x", ttl_ms=1000)
    service.pin("e")
    service.advance(900)
    service.unpin("e")
    assert service.holding_token("x") == 1
    service.advance(100)
    assert service.holder("x") is None


def test_a_pin_on_a_free_name_applies_to_all_later_holders() -> None:
    service = Service()
    service.pin("e")
    for _ in range(2):
        token = service.claim(service.ben, "x", ttl_ms=1000).token
        service.advance(2000)
        assert service.holding_token("x") == token
        service.release(service.ben, token)


def test_an_overdue_lease_can_be_renewed_and_then_ends_at_its_new_deadline() -> None:
    service = Service()
    service.claim(service.ben, "x", ttl_ms=1000)
    service.pin("e")
    service.advance(3000)
    service.renew(service.ben, 1)
    service.unpin("e")
    service.advance(999)
    assert service.holding_token("x") == 1
    service.advance(1)
    assert service.holder("x") is None


def test_a_pinned_lease_survives_its_session_and_can_be_adopted() -> None:
    service = Service()
    gone = service.session(timeout_ms=1000)
    service.claim(gone, "x")
    service.pin("e")
    service.advance(1000)
    assert service.holding_token("x") == 1
    adopted: Any = service.execute(service.ben, Adopt(1))
    assert adopted.expires_at_ms == service.state.clock_ms + 600_000, "as long as its new session"
    service.unpin("e")
    assert service.holding_token("x") == 1, "it is overdue no longer"
    service.close(service.ben)
    assert service.holder("x") is None


def test_a_pinned_lease_of_an_ended_session_ends_with_its_pin() -> None:
    service = Service()
    gone = service.session(timeout_ms=1000)
    service.claim(gone, "x")
    service.pin("e")
    service.advance(1000)
    service.unpin("e")
    assert service.holder("x") is None


def pinned_lease_of_an_ended_session() -> Service:
    """Return a service in which only a pin keeps `x` held: its maximum hold is an hour, but its session has expired."""
    service = Service()
    gone = service.session(timeout_ms=1000)
    service.execute(
        gone, Claim("default", (Resource(("x",)),), "carl", b"", 0, 0, detached=False, max_hold_ms=3_600_000)
    )
    service.pin("machine-1")
    service.advance(5000)
    assert service.holding_token("x") == 1
    return service


def test_a_pinned_lease_without_a_ttl_of_an_ended_session_ends_with_its_pin_before_its_maximum_hold() -> None:
    service = pinned_lease_of_an_ended_session()
    service.unpin("machine-1")
    assert service.holder("x") is None


def test_p1_an_adopted_pinned_lease_has_the_same_maximum_hold_on_a_restored_node() -> None:
    service = pinned_lease_of_an_ended_session()
    replica = StateDriver(StateMachine.restore(service.state.snapshot()))
    replica.last_number = service.last_number
    for leases in (service, replica):
        leases.execute(service.ben, Adopt(1))
        leases.execute(service.anna, Unpin("default", ("x",), "machine-1"))
        for _ in range(9):
            leases.advance(400_000)
            leases.ping(service.ben)
    assert replica.state.snapshot() == service.state.snapshot()
    assert service.holder("x") is None, "an hour is over"


def test_a_pinned_lease_can_be_released() -> None:
    service = Service()
    service.pin("e")
    service.claim(service.ben, "x", ttl_ms=1000)
    service.release(service.ben, 1)
    service.claim(service.ben, "x")
    service.close(service.ben)
    assert service.holder("x") is None


def test_a_claim_on_several_paths_is_kept_by_a_pin_on_any_of_them() -> None:
    service = Service()
    both = (Resource(("x",)), Resource(("y",)))
    service.execute(service.ben, Claim("default", both, "h", b"", 1000, 0, detached=False))
    service.pin("e", "x")
    service.pin("e", "y")
    service.advance(2000)
    service.unpin("e", "x")
    assert service.holding_token("y") == 1
    service.unpin("e", "y")
    assert service.holder("x") is None


def test_pins_are_listed_and_leave_nothing_behind() -> None:  # P10
    service = Service()
    service.pin("e")
    service.pin("f")
    page = service.execute(0, ListRecords("pins", "default", 0, 10))
    assert isinstance(page, RecordPage)
    assert [(info.path, info.entities) for info in page.records] == [(("x",), ("e", "f"))]  # type: ignore[union-attr]
    assert service.describe("x").path_info[0].pins == ("e", "f")
    for entity in "fe":
        assert service.unpin(entity) == Done(changed=True)
        assert service.unpin(entity) == Done(changed=False)
    assert len(service.state.pins.table) == 0


def test_the_limits_on_pins_are_enforced(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "PINS_PER_NAME_MAX", 1)
    monkeypatch.setattr(limits, "PINS_MAX", 1)
    service = Service()
    service.pin("e")
    for refused in (service.pin("f"), service.pin("e", "y")):
        assert isinstance(refused, Failed)
        assert refused.code == "too_many"
    assert service.pin("e") == Done(changed=False)
