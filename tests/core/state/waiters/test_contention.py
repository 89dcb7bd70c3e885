"""A holder is notified that a conflicting claim is waiting. Random histories also check this against the model."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.commands import FOREVER, Adopt, Amend, Claim, CreateSemaphore, Ping
from lessor.core.wire.requests import Notice
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import GONE, HELD, WAITING, ClaimStatus

from ....support.leases import NAMESPACE, StateDriver, check_consistent


def write(*path: str) -> Resource:
    return Resource(path)


def read(*path: str) -> Resource:
    return Resource(path, Mode.READ)


def units(count: int) -> Resource:
    return Resource(("pool",), Mode.COUNT, count, 3)


class Service(StateDriver):
    def __init__(self, version: int = versions.LATEST) -> None:
        super().__init__(version=version)
        self.anna, self.ben = self.session(), self.session(timeout_ms=600_000)

    def request(self, session: int, *resources: Resource, wait_ms: int = FOREVER) -> Any:
        return self.execute(session, Claim(NAMESPACE, resources, "holder", b"", 60_000, wait_ms, detached=False))

    def pop_contended(self, session: int) -> list[int]:
        check_consistent(self.state)
        return [status.claim for status in self.pop_notices(session) if status.contended]

    def poll(self, session: int, claim: int) -> bool:
        return self.ping(session, claim).claims[0].contended


@pytest.mark.parametrize(
    ("held", "wanted", "conflicts"),
    [
        ([write("a")], [write("a")], True),
        ([write("a")], [read("a")], True),
        ([read("a")], [write("a")], True),
        ([write("a")], [read("a", "b", "c")], True),
        ([read("a")], [write("a", "b", "c")], True),
        ([write("a", "b", "c")], [read("a")], True),
        ([read("a", "b", "c")], [write()], True),
        ([units(2)], [units(2)], True),
        ([units(1)], [write("pool")], True),
        ([write("a"), write("b")], [write("c"), read("b")], True),
        ([write("a")], [write("b")], False),
        ([write("a", "b")], [write("a", "c")], False),
        ([read("a")], [read("a")], False),
        ([read("a")], [read("a", "b")], False),
        ([read("a", "b")], [read("a")], False),
    ],
)
def test_only_a_conflicting_waiter_is_reported(
    held: list[Resource], wanted: list[Resource], *, conflicts: bool
) -> None:
    service = Service()
    lease = service.request(service.anna, *held)
    service.request(service.ben, write("busy"))
    assert not service.poll(service.anna, lease.claim)
    assert service.request(service.ben, *wanted, write("busy")).phase == WAITING
    assert service.pop_contended(service.anna) == [lease.claim] * conflicts
    assert service.poll(service.anna, lease.claim) == conflicts


def test_readers_compete_for_the_units_of_a_semaphore() -> None:
    service = Service()
    service.execute(service.anna, CreateSemaphore(NAMESPACE, ("s",), 1, b""))
    lease = service.request(service.anna, read("s"))
    assert service.request(service.ben, read("s")).phase == WAITING
    assert service.pop_contended(service.anna) == [lease.claim]
    assert service.poll(service.anna, lease.claim)


def test_refused_claims_and_observers_are_not_reported() -> None:
    service = Service()
    lease = service.request(service.anna, write("a"))
    service.request(service.ben, write("a"), wait_ms=0)
    service.request(service.ben, Resource(("a",), Mode.OBSERVE))
    assert service.pop_contended(service.anna) == []
    assert not service.poll(service.anna, lease.claim)


def test_a_grant_from_the_queue_reports_the_waiters_behind_it() -> None:
    service = Service()
    first = service.request(service.ben, write("a"))
    second, third = service.request(service.anna, write("a")), service.request(service.anna, write("a", "b"))
    service.release(service.ben, first.token)
    assert service.pop_contended(service.anna) == [second.claim]
    service.cancel(service.anna, second.claim)
    assert [(status.claim, status.contended) for status in service.pop_notices(service.anna)] == [(third.claim, False)]


def test_contention_ends_with_the_conflict() -> None:
    service = Service()
    lease = service.request(service.anna, read("a"))
    service.request(service.ben, write("a"), wait_ms=100)
    service.advance(100)
    assert not service.poll(service.anna, lease.claim)
    service.request(service.ben, write("busy"))
    waiter = service.request(service.ben, write("a"), write("busy"))
    assert service.pop_contended(service.anna) == [lease.claim] * 2
    service.execute(service.ben, Amend(waiter.claim, to_read=True))
    assert not service.poll(service.anna, lease.claim)


def test_polling_works_after_a_restore_a_takeover_and_the_end_of_the_session() -> None:
    service = Service()
    lease = service.request(service.anna, write("a"))
    service.request(service.ben, write("a"))
    restored = StateDriver(StateMachine.restore(service.state.snapshot()))
    restored.lead()
    restored.last_number = service.last_number
    carl = restored.session()
    restored.execute(carl, Adopt(lease.token))
    assert [(status.phase, status.contended) for status in restored.ping(carl, lease.claim).claims] == [(HELD, True)]
    restored.advance(20_000)
    pong = restored.ping(restored.session(), lease.claim)
    assert [(status.phase, status.contended) for status in pong.claims] == [(GONE, True)]


def test_only_the_first_of_many_waiters_causes_a_notice() -> None:  # P10
    service = Service()
    lease = service.request(service.anna, write("a"))
    for index in range(20):
        service.request(service.ben, write("a", str(index)))
        service.request(service.ben, write("a"))
    assert service.pop_contended(service.anna) == [lease.claim]


@pytest.mark.parametrize("same_path", [True, False])
def test_holders_beyond_the_limit_find_out_by_polling(
    monkeypatch: pytest.MonkeyPatch, *, same_path: bool
) -> None:  # P10
    monkeypatch.setattr(limits, "CONTENTION_SEARCH_MAX", 6)
    service = Service()
    leases = [service.request(service.anna, read("a", "" if same_path else str(index))) for index in range(20)]
    service.request(service.ben, write("a"))
    assert 0 < len(service.pop_contended(service.anna)) <= 6
    assert all(service.poll(service.anna, lease.claim) for lease in leases)


def test_a_key_cannot_poll_a_lease_that_it_may_not_see() -> None:
    service = Service()
    service.execute(service.anna, Allow("eve", b"k" * 32, (Grant(Right.HOLD, NAMESPACE, ("mine",)),)))
    hidden, visible = service.request(service.anna, write("secret")), service.request(service.anna, write("mine"))
    service.request(service.ben, write())
    ping = service.command(service.session(), Ping((hidden.claim, visible.claim)))
    pong: Any = service.batch(replace(ping, key_name="eve", restricted=True))[0]
    assert pong.claims == (ClaimStatus(hidden.claim, GONE, 0, 0, 0), ClaimStatus(visible.claim, GONE, 0, 0, 1))


def test_the_notice_differs_from_the_grant_by_one_bit() -> None:
    service = Service()
    lease = service.request(service.anna, write("a"))
    service.request(service.ben, write(), write("secret"))
    (notice,) = service.notices
    assert notice == Notice(service.anna, 0, replace(lease, waiters_ahead=1))
    assert notice.status.contended
