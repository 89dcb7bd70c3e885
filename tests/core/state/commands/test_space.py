"""Byte quotas, and recovery from a full state."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c
from lessor.core.wire.access import Allow, Quota
from lessor.core.wire.results import Done, Purged, Register, Transacted, VersionMismatch

from ....support.leases import check_consistent
from ...support.quotas import Service, claim, exceeded_quota

DATA = bytes(2_000)
JOBS = ("default", ("jobs",))


@pytest.fixture(autouse=True)
def small_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 80_000)


def put(number: int, data: bytes = DATA) -> c.PutRegister:
    return c.PutRegister("default", ("jobs", str(number)), 1, c.ANY_VERSION, data)


def fill(service: Service, key_name: str) -> tuple[int, Any]:
    """Write registers until one is refused; return the session and the refusal."""
    session = service.open(key_name).session
    service.execute_as(key_name, claim("jobs", 60_000), session)
    return session, next(
        result for number in range(99) if exceeded_quota(result := service.execute_as(key_name, put(number), session))
    )


def test_a_key_with_any_quota_may_use_a_quarter_of_the_state_and_can_clean_up() -> None:  # P10
    service = Service()
    service.set_quota("ann", 0, 0, 500)
    session, refusal = fill(service, "ann")
    assert exceeded_quota(refusal) == "bytes_of_key"
    size = service.state.context.size
    assert 17_000 < size.bytes_by_owner["ann"] < 21_000
    assert StateMachine.restore(service.state.snapshot()).context.size.bytes_by_owner == size.bytes_by_owner
    assert service.claim(service.admin, "other").token
    for operation in (
        c.Transact((), (put(50),)),
        c.Amend(1, replace_data=True, data=DATA * 2),
        c.CreateSemaphore("default", ("s",), 1, DATA * 2),
        c.Claim("default", claim("y").resources, "h", DATA * 2, 0, 0, detached=False),
    ):
        assert exceeded_quota(service.execute_as("ann", operation, session)) == "bytes_of_key"
    assert isinstance(service.execute_as("ann", put(0), session), Register), "it is no larger than before"
    service.execute(service.admin, Allow("ann", b"", (), bytes_max=1))
    assert service.state.registers.get("default", ("jobs", "0")).data == DATA
    assert service.execute_as("ann", claim("z"), service.open("ann").session).token
    service.execute_as("ann", c.CloseSession(), session)
    service.release_everything()
    assert size.bytes_by_owner == {}


@pytest.mark.parametrize("recovery", [c.PurgeRegisters(*JOBS, below=True), c.DropNamespace("default", force=True)])
def test_a_full_state_can_be_emptied(recovery: Any) -> None:
    service = Service()
    session, refusal = fill(service, "free")
    assert exceeded_quota(refusal) == exceeded_quota(service.claim(service.admin, "x")) == "state_full"
    assert isinstance(service.execute_as("free", c.Transact((), (c.Renew(1, 0),)), session), Transacted)
    assert service.execute(service.admin, Allow("free", b"", (), Quota(1, 1, 1))) == Done(changed=True)
    assert isinstance(service.execute(service.admin, recovery), Purged | Done)
    assert service.claim(service.admin, "x").token
    check_consistent(service.state)


def test_a_purge_is_paginated_identically_on_a_restored_node(monkeypatch: pytest.MonkeyPatch) -> None:  # P1
    monkeypatch.setattr(limits, "PURGE_SEARCH_MAX", 7)
    service = Service()
    fill(service, "free")
    first = ("default", ("jobs", "0"))
    assert isinstance(service.execute(service.admin, c.PurgeRegisters(*first, below=False, version=1)), VersionMismatch)
    assert service.execute(service.admin, c.PurgeRegisters(*first, below=False)) == Purged(1, 0)
    replica, after = StateMachine.restore(service.state.snapshot()), 0
    for _ in range(9):
        page: Any = service.execute(service.admin, c.PurgeRegisters(*JOBS, below=True, after=after))
        replica.apply(replica.applied_upto + 1, service.log[-1])
        assert replica.snapshot() == service.state.snapshot()
        after = page.cursor
    assert [record.namespace for record in replica.registers.table.records()] == [""] * 3, "only the rules are left"
