"""Repeats the key compatibility tests against real node processes, which are restarted and killed."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client import holders
from lessor.client.holders import ClaimDenied
from lessor.client.resources import read, units, write
from lessor.core.wire.commands import (
    ANY_VERSION,
    FOREVER,
    Claim,
    CloseSession,
    CreateNamespace,
    CreateSemaphore,
    Describe,
    NamespaceConfig,
    Operation,
    Pin,
    Ping,
    PutRegister,
    Release,
)
from lessor.core.wire.requests import Notice, SessionStolen
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import (
    SESSION_EXPIRED,
    SESSION_STOLEN,
    WRONG_KEY,
    ClaimPhase,
    Done,
    Failed,
    NotHeld,
    SessionClosed,
    SessionOpened,
)
from lessor.testing import Cluster

from ..support.nodes import running_node
from ..support.waiting import until
from .wire import Wire

pytestmark = pytest.mark.deep

HELD, WAITING = ClaimPhase.HELD, ClaimPhase.WAITING


@pytest.fixture(autouse=True, params=["real nodes"])
def service() -> None:
    """Override the shared fixture, because these tests manage their own nodes."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


def key(name: str) -> bytes:
    return name.encode().ljust(16, b".")


def claim(*resources: Resource, wait_ms: int = FOREVER, ttl_ms: int = 0) -> Claim:
    return Claim("default", resources, "holder", b"", ttl_ms, wait_ms, detached=False)


def execute(client: lessor.Client, operation: Operation) -> Any:
    """Send an operation that has no public method."""
    return client._execute(operation)


def run[T](client: lessor.Client, steps: holders.Steps[T]) -> T:
    """Run a client call that consists of several operations."""
    operation = next(steps)
    try:
        while True:
            operation = steps.send(execute(client, operation))
    except StopIteration as end:
        found: T = end.value
        return found


def test_a_session_can_be_resumed_with_its_key_after_its_process_died(tmp_path: Path) -> None:
    """As in YDB, leases and waits carry over. A wrong key is rejected, as are the dead process's requests."""
    with running_node(tmp_path) as node:
        with Wire(node.endpoints, key("other")).open() as other, Wire(node.endpoints, key("one")).open() as one:
            held = one.execute(claim(write("a")))
            other.execute(claim(write("b")))
            waiting = one.execute(claim(write("b")))
            session = one.session
        endpoints = node.endpoints
        with Wire(endpoints, key("another")) as thief:
            refused = thief.attach(session, 1)
            assert isinstance(refused, Failed)
            assert refused.code == WRONG_KEY
        with Wire(endpoints, key("one")) as again:
            assert isinstance(again.attach(session, 1), SessionOpened)
            assert (again.status(held.claim).phase, again.status(held.claim).token) == (HELD, held.token)
            assert again.status(waiting.claim).phase == WAITING
            assert isinstance(again.execute(CloseSession()), SessionClosed)


def test_the_owner_of_a_session_is_notified_when_it_is_taken_over(tmp_path: Path) -> None:
    with (
        running_node(tmp_path) as node,
        Wire(node.endpoints, key("one")).open() as old,
        Wire(node.endpoints, key("one")) as new,
    ):
        token = old.execute(claim(write("a"))).token
        assert isinstance(new.attach(old.session, 1), SessionOpened)
        until(lambda: [events for events in old.listen() if isinstance(events, SessionStolen)], "the news of the theft")
        refused = old.execute(Release(token))
        assert isinstance(refused, Failed)
        assert refused.code == SESSION_STOLEN
        assert new.status(1).phase == HELD


def test_the_session_of_a_dead_process_ends_at_its_timeout_with_its_leases_and_waits(tmp_path: Path) -> None:
    with running_node(tmp_path) as node, Wire(node.endpoints, key("other")).open() as other:
        with Wire(node.endpoints, key("dead"), timeout_ms=500).open() as dead:
            dead.execute(claim(write("a"), read("b")))
            session = dead.session
        waiting = other.execute(claim(write("a")))
        until(lambda: other.status(waiting.claim).phase == HELD, "the end of the dead session")
        with Wire(node.endpoints, key("dead")) as late:
            refused = late.attach(session, 1)
            assert isinstance(refused, Failed)
            assert refused.code == SESSION_EXPIRED


def test_the_queue_order_survives_the_death_of_the_leader(cluster: Cluster) -> None:
    """P7: waiters keep their positions, and later arrivals queue behind them."""
    wires = [Wire(cluster.endpoints, key(f"wire-{number}")).open() for number in range(4)]
    try:
        holder = wires[0].execute(claim(write("job")))
        early = [wire.execute(claim(write("job"))) for wire in wires[1:3]]
        cluster.kill_leader()
        late = wires[3].execute(claim(write("job")))
        order = [(wires[1], early[0].claim), (wires[2], early[1].claim), (wires[3], late.claim)]
        assert [wire.status(number).waiters_ahead for wire, number in order] == [0, 1, 2]
        token = holder.token
        released_by = wires[0]
        for index, (wire, number) in enumerate(order):
            released_by.execute(Release(token))
            phases = [other.status(another).phase for other, another in order[index:]]
            assert phases == [HELD] + [WAITING] * (2 - index)
            assert wire.status(number).token > token
            token, released_by = wire.status(number).token, wire
    finally:
        for wire in wires:
            wire.abort()


def test_a_partitioned_leader_does_not_serve_describe(cluster: Cluster) -> None:
    """Its state could be stale, because the majority may have granted the lock again."""
    with Wire(cluster.endpoints, key("one")).open() as one:
        one.execute(claim(write("job")))
        old = cluster.wait_for_leader()
        cluster.partition(old, clients=False)
        with lessor.connect(cluster.endpoint_of(old), request_timeout=0.5) as naive, pytest.raises(lessor.Unavailable):
            naive.describe("job")
        assert cluster.wait_for_leader(other_than=old)
        [info] = one.execute(Describe("default", ("job",))).claims
        assert info.holder == "holder"


def test_a_grant_is_pushed_to_the_waiter(tmp_path: Path) -> None:
    with (
        running_node(tmp_path) as node,
        Wire(node.endpoints, key("one")).open() as one,
        Wire(node.endpoints, key("two")).open() as two,
    ):
        held = one.execute(claim(write("a", "b")))
        waiting = two.execute(claim(write("a")))
        one.execute(Release(held.token))
        events = until(lambda: [each for each in two.listen() if isinstance(each, Notice)], "the news of the grant")
        assert (events[0].status.claim, events[0].status.phase) == (waiting.claim, HELD)


@contextmanager
def restarted(first: Callable[[Wire], int], data: Path) -> Iterator[tuple[Wire, int, Embedded]]:
    """Run a setup step, restart the node on the same data directory, and resume the session."""
    with running_node(data) as node, Wire(node.endpoints, key("one")).open() as one:
        found = first(one)
        session = one.session
    with running_node(data) as node, Wire(node.endpoints, key("one")) as wire:
        assert isinstance(wire.attach(session, 1), SessionOpened)
        yield wire, found, node


def test_semaphore_units_are_correct_after_a_restart(tmp_path: Path) -> None:
    def first(one: Wire) -> int:
        assert one.execute(CreateSemaphore("default", ("sem",), 10, b"what for")) == Done(changed=True)
        one.execute(claim(units("sem", 4)))
        waits = one.execute(claim(units("sem", 7)))
        assert waits.phase == WAITING
        number: int = waits.claim
        return number

    with restarted(first, tmp_path) as (wire, waits, node), lessor.connect(node.endpoints) as client:
        [found] = client.semaphores()
        assert (found.name, found.limit, found.units, found.data, found.waiting) == ("sem", 10, 4, b"what for", 1)
        assert client.try_acquire(units("sem", 1)) is None
        assert client.release(client.describe("sem")[0].token)
        assert wire.status(waits).phase == HELD
        assert client.semaphores()[0].units == 7


def test_path_conflicts_survive_a_restart(tmp_path: Path) -> None:
    def first(one: Wire) -> int:
        token: int = one.execute(claim(write("users", "42"), read("audit"))).token
        return token

    with restarted(first, tmp_path) as (wire, token, node), lessor.connect(node.endpoints) as client:
        for resource in (write("users"), read("users", "42", "name"), write(), write("audit")):
            assert client.try_acquire(resource) is None
        for resource in (write("users", "43"), read("audit", "log")):
            assert client.try_acquire(resource) is not None
        wire.execute(Release(token))
        assert client.try_acquire(write("users", "42")) is not None


def test_pins_registers_and_namespaces_survive_a_restart(tmp_path: Path) -> None:
    def first(one: Wire) -> int:
        one.execute(CreateNamespace("jobs", NamespaceConfig(lock_delay_ms=60_000)))
        one.execute(Pin("default", ("redis",), "machine-1"))
        token: int = one.execute(claim(write("redis"), ttl_ms=100)).token
        one.execute(PutRegister("default", ("redis",), token, ANY_VERSION, b"state"))
        return token

    with restarted(first, tmp_path) as (wire, token, node), lessor.connect(node.endpoints) as client:
        assert [(pin.name, pin.entities) for pin in client.pins()] == [("redis", ("machine-1",))]
        found = client.read_register("redis")
        assert found.data == b"state"
        written = wire.execute(PutRegister("default", ("redis",), token, found.version, b"more"))
        assert written.version > found.version
        with lessor.connect(node.endpoints, "jobs") as worker:
            lease = worker.acquire("x")
            client.break_lease(lease.token, "to see the name stay closed")
            assert worker.try_acquire("x") is None
            until(lease.lost.is_set, "the news of the break")
            assert "to see the name stay closed" in lease.lost_reason


def test_leases_by_holder_name_survive_the_death_of_the_leader(cluster: Cluster) -> None:
    """As in Juju: a claim is extended by its holder and denied to others; any client may revoke it."""
    client = cluster.client()
    first = run(client, holders.claim("default", ("redis",), "redis/0", 30_000, clock_ms=client._lease_clock_ms))
    cluster.kill_leader()
    again = run(client, holders.claim("default", ("redis",), "redis/0", 60_000, clock_ms=client._lease_clock_ms))
    assert (again.token, again.expires_at_ms > first.expires_at_ms) == (first.token, True)
    with pytest.raises(ClaimDenied, check=lambda error: error.holder == "redis/0"):
        run(client, holders.claim("default", ("redis",), "redis/1", 30_000, clock_ms=client._lease_clock_ms))
    assert run(client, holders.revoke("default", ("redis",), "redis/0"))
    assert (
        run(client, holders.claim("default", ("redis",), "redis/1", 30_000, clock_ms=client._lease_clock_ms)).token
        > first.token
    )


def test_a_register_refuses_a_holder_that_lost_its_lease(cluster: Cluster) -> None:
    with Wire(cluster.endpoints, key("old")).open() as old, Wire(cluster.endpoints, key("new")).open() as new:
        before = old.execute(claim(write("job"), ttl_ms=500)).token
        waiting = new.execute(claim(write("job")))
        until(lambda: new.status(waiting.claim).phase == HELD, "the end of the old lease")
        assert old.execute(PutRegister("default", ("job",), before, ANY_VERSION, b"too late")) == NotHeld()
        after = new.status(waiting.claim).token
        assert new.execute(PutRegister("default", ("job",), after, 0, b"in time")).token == after
        assert old.execute(Ping(())).claims == ()
