"""Transactions: either every check passes and every step runs, or nothing happens."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.wire.commands import (
    ANY_VERSION,
    CreateSemaphore,
    EraseRegister,
    GetRegister,
    HeldBy,
    PathIsFree,
    Pin,
    PutRegister,
    RegisterHasVersion,
    Release,
    Renew,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
)
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.results import Declined, Done, Register, Released, Renewed, Transacted

from ....support.leases import StateDriver, check_consistent

X, Y, S = ("default", ("x",)), ("default", ("y",)), ("default", ("s",))


class Service:
    """A session that holds `x` under token 1 and runs transactions."""

    def __init__(self) -> None:
        self.leases = StateDriver()
        self.anna = self.leases.session(timeout_ms=600_000)
        self.leases.claim(self.anna, "x", ttl_ms=5000)
        self.leases.execute(self.anna, CreateSemaphore(*S, 2, b"old"))

    def transact(self, checks: Any = (), steps: Any = ()) -> Any:
        before, events = self.leases.state.snapshot(), len(self.leases.events)
        response = self.leases.execute(self.anna, Transact(tuple(checks), tuple(steps)))
        check_consistent(self.leases.state)
        if isinstance(response, Declined):
            assert len(self.leases.events) == events, "nothing happened"
            assert len(self.leases.state.snapshot()) < len(before) + 300, "except for the stored response"
        return response


def test_all_steps_run_together_and_return_results_in_order() -> None:
    service = Service()
    steps = [
        Release(1),
        PutRegister(*X, 1, 0, b"state"),
        Pin(*Y, "e"),
        UpdateSemaphore(*S, b"new"),
        Unpin(*Y, "nobody"),
    ]
    done = service.transact([HeldBy(*X, "holder of x"), TokenHeld(1), PathIsFree(*Y), RegisterHasVersion(*X, 0)], steps)
    written: Any = service.leases.execute(service.anna, GetRegister(*X))
    assert (written.token, written.data) == (1, b"state")
    notices = Register(written.version, 1, b"")
    expected = (Released(), notices, Done(changed=True), Done(changed=True), Done(changed=False))
    assert done == Transacted(expected), "the register was written before the release"
    assert service.leases.holder("x") is None


@pytest.mark.parametrize(
    "check",
    [
        HeldBy(*X, "somebody else"),
        HeldBy(*Y, "holder of x"),
        TokenHeld(2),
        PathIsFree(*X),
        PathIsFree("default", ()),
        PathIsFree("default", ("x", "below")),
        RegisterHasVersion(*X, 1),
    ],
)
def test_a_failed_check_stops_the_whole_transaction(check: Any) -> None:
    service = Service()
    declined = service.transact([TokenHeld(1), check], [PutRegister(*X, 1, 0, b"state"), Release(1)])
    assert (declined.part, declined.index) == ("check", 1)
    assert format_reason(declined)
    assert service.leases.holding_token("x") == 1


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        (Release(2), "not held"),
        (Renew(2, 1000), "not held"),
        (PutRegister(*Y, 1, 0, b""), "does not cover"),
        (PutRegister(*X, 2, 0, b""), "not held"),
        (PutRegister(*X, 1, 7, b""), "version 0"),
        (EraseRegister(*X, 1, 7), "version 0"),
        (UpdateSemaphore(*Y, b""), "no semaphore"),
    ],
)
def test_an_impossible_step_stops_the_whole_transaction(step: Any, reason: str) -> None:
    service = Service()
    declined = service.transact([], [Pin(*X, "e"), step])
    assert (declined.part, declined.index) == ("step", 1)
    assert reason in format_reason(declined)
    assert service.leases.state.pins.get_entities(*X) == ()


def test_a_lease_without_a_ttl_cannot_be_renewed_in_a_transaction_either() -> None:
    service = Service()
    held = service.leases.claim(service.anna, "y")
    assert "lives as long as its session" in format_reason(service.transact([], [Renew(held.token, 0)]))


def test_an_overdue_lease_is_renewed_before_its_last_pin_is_removed() -> None:
    service = Service()
    service.leases.execute(service.anna, Pin(*X, "e"))
    service.leases.advance(6000)
    done = service.transact([TokenHeld(1)], [Unpin(*X, "e"), Renew(1, 2000)])
    assert done == Transacted((Done(changed=True), Renewed(8000)))
    assert service.leases.holding_token("x") == 1
    service.leases.advance(2000)
    assert service.leases.holder("x") is None


def test_an_overdue_lease_is_released_before_its_last_pin_is_removed() -> None:
    service = Service()
    service.leases.execute(service.anna, Pin(*X, "e"))
    service.leases.advance(6000)
    assert service.transact([], [Unpin(*X, "e"), Release(1)]) == Transacted((Done(changed=True), Released()))


def test_steps_that_exceed_a_limit_together_are_declined(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "PINS_PER_NAME_MAX", 2)
    monkeypatch.setattr(limits, "PINS_MAX", 2)
    monkeypatch.setattr(limits, "REGISTERS_MAX", 1)
    service = Service()
    assert service.transact([], [Pin(*X, "e"), Pin(*X, "f"), Pin(*X, "g")]).index == 2
    assert service.transact([], [Pin("default", (name,), "e") for name in "abc"]).index == 2
    service.leases.claim(service.anna, "y", ttl_ms=5000)
    both = [PutRegister(*X, 1, 0, b""), PutRegister(*Y, 2, 0, b"")]
    assert service.transact([], both).index == 1
    assert isinstance(service.transact([], [Pin(*X, "e"), Pin(*X, "f"), both[0]]), Transacted)


def test_a_transaction_may_have_only_checks() -> None:
    service = Service()
    assert service.transact([TokenHeld(1)]) == Transacted(())


def test_a_retry_gets_the_stored_response_and_repeats_nothing() -> None:  # P6
    service = Service()
    request = Transact((), (PutRegister(*X, 1, ANY_VERSION, b"n"),))
    done: Any = service.leases.execute(service.anna, request, number=900)
    assert isinstance(done.results[0], Register)
    for _ in range(3):
        assert service.leases.execute(service.anna, request, number=900) == done
    assert service.leases.pop_event_kinds().count("written") == 1
