"""An operator can list what former leases have left blocking, and end exactly that."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.access import Right
from lessor.core.wire.commands import FOREVER, Break, Claim, CreateNamespace, ListTombstones, NamespaceConfig, Unblock
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Denied, Done

from ....support.leases import StateDriver, check_consistent
from ...support.access import Service, claim, is_refused


@pytest.fixture
def service() -> Service:
    service = Service()
    service.execute(service.admin, CreateNamespace("n", NamespaceConfig(lock_delay_ms=5_000)))
    return service


def block(service: Service, *path: str, mode: Mode = Mode.WRITE) -> Any:
    held: Any = service.execute(service.admin, claim(*path, mode=mode))
    service.execute(service.admin, Break(held.token, "it hangs"))
    return held


def listed(leases: StateDriver, namespace: str = "", *path: str) -> list[int]:
    page: Any = leases.execute(0, ListTombstones(namespace, path, 0))
    return [info.tombstone.claim for info in page.records]


def restore(old: StateDriver, closed_ms: int) -> StateMachine:
    return build_initial_state(StateMachine.restore(old.state.snapshot()), 5, 10**12, closed_ms)


def test_a_state_loads_in_which_the_pause_blocks_a_reader_beside_a_restored_one():
    def read_all(ttl_ms, wait_ms):
        return Claim("default", (Resource((), Mode.READ),), "reader", b"", ttl_ms, wait_ms, False)

    old = StateDriver(version=versions.LATEST)
    old.execute(old.session(), read_all(60_000, 0))
    new = StateDriver(restore(old, 10_000))
    new.lead()
    new.execute(new.session(), read_all(0, FOREVER))
    assert new.state.waiting == 1
    assert StateMachine.restore(new.state.snapshot()).snapshot() == new.state.snapshot()


def test_the_listing_has_the_blocks_on_above_and_below_a_path(service: Service) -> None:
    above, on, below, beside = [
        block(service, *path, mode=Mode.READ).claim for path in (("a",), ("a", "b"), ("a", "b", "c"), ("a", "x"))
    ]
    assert listed(service, "n", "a", "b") == [above, on, below]
    assert listed(service) == listed(service, "n") == [above, on, below, beside]
    assert listed(service, "other") == []
    service.advance(5_000)
    assert listed(service) == []


def test_a_long_listing_is_paged(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "LIST_PAGE_MAX", 2)
    claims = [block(service, str(number)).claim for number in range(3)]
    first: Any = service.execute(0, ListTombstones("", (), 0))
    second: Any = service.execute(0, ListTombstones("", (), first.cursor))
    assert ([info.tombstone.claim for info in (*first.records, *second.records)], second.cursor) == (claims, 0)


def test_unblocking_grants_the_next_waiter_and_is_recorded(service: Service) -> None:
    held = block(service, "x")
    service.claim(service.admin, "x", wait_ms=FOREVER, namespace="n")
    service.events.clear()
    assert service.execute(service.admin, Unblock(held.claim, "h7 is off")) == Done(True)
    ended, granted = service.events
    assert (ended.kind, ended.path, ended.token, ended.why) == ("unblocked", ("x",), held.token, "h7 is off")
    assert granted.kind == "granted"
    assert service.state.next_deadline_ms() != 5_000
    service.advance(5_000)
    assert service.state.held == 1
    check_consistent(service.state)


def test_unblocking_ends_neither_a_lease_nor_a_later_block(service: Service) -> None:  # P3, P4
    first = block(service, "x")
    service.execute(service.admin, Unblock(first.claim, ""))
    second = block(service, "x")
    held: Any = service.execute(service.admin, claim("y"))
    for number in (first.claim, held.claim, 0, 999):
        assert service.execute(service.admin, Unblock(number, "")) == Done(False)
    assert (listed(service), service.state.held) == ([second.claim], 1)


def test_a_key_sees_and_ends_only_the_blocks_within_its_rights(service: Service) -> None:
    own, foreign = block(service, "a", "b"), block(service, "z")
    page = service.execute_as("ann", ListTombstones("", (), 0))
    assert [info.tombstone.claim for info in page.records] == [own.claim]
    assert is_refused(service.execute_as("eve", ListTombstones("", (), 0)))
    assert is_refused(service.execute_as("ann", Unblock(own.claim, "")))
    service.allow("ann", Right.MANAGE, "n", "a")
    assert is_refused(service.execute_as("ann", Unblock(foreign.claim, "")))
    assert service.execute_as("ann", Unblock(own.claim, "")) == Done(True)


def test_ending_the_pause_frees_every_namespace_but_not_the_names_of_longer_leases() -> None:
    old = StateDriver(version=versions.LATEST)
    long = old.claim(old.session(), "long", ttl_ms=60_000)
    new = StateDriver(restore(old, 5_000))
    new.lead()
    session = new.session()
    for namespace in ("default", "other"):
        new.claim(session, "x", wait_ms=FOREVER, namespace=namespace)
    hold, pause = listed(new)
    assert (hold, listed(new, "unused", "x")) == (long.claim, [pause])
    assert new.execute(session, Unblock(pause, "")) == Done(True)
    assert new.state.held == 2
    assert new.claim(session, "x", namespace="unused").token
    assert isinstance(new.claim(session, "long"), Denied)
    assert new.execute(session, Unblock(hold, "")) == Done(True)
    assert new.claim(session, "long").token
    assert StateMachine.restore(new.state.snapshot()).snapshot() == new.state.snapshot()


def test_only_a_right_on_all_namespaces_ends_the_pause() -> None:  # P3
    state = restore(StateDriver(), 5_000)
    StateDriver(state).lead()
    service = Service(state)
    service.allow("ann", Right.MANAGE, "n")
    service.execute(service.admin, claim("x"))
    pause, copy = [record.claim for record in state.tombstones.records()]
    assert is_refused(service.execute_as("ann", Unblock(pause, "")))
    assert service.execute_as("ann", Unblock(copy, "")) == Done(False)
    service.allow("ann", Right.MANAGE, "")
    assert service.execute_as("ann", Unblock(pause, "")) == Done(True)
