"""A client stops treating a lease as held however it ends that lease, in virtual time (P3)."""

from collections.abc import Callable

import pytest

from lessor.client.errors import Refused, Unavailable
from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState, Loss
from lessor.core.wire.commands import (
    FOREVER,
    Break,
    Claim,
    CreateNamespace,
    CreateSemaphore,
    DeleteSemaphore,
    DropNamespace,
    NamespaceConfig,
    Operation,
    Release,
)
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Done, NotHeld, Released

from ...support.fake_service import FakeClient, Outcome, World


def execute(client: FakeClient, operation: Operation, within_ms: int = 10_000) -> Outcome:
    """Send an operation as the public clients do."""
    return client.begin(
        lambda done: client.protocol.dispatch(operation, on_done=done, deadline_ms=client.now_ms + within_ms)
    )


def acquire_unit(client: FakeClient, namespace: str) -> LeaseRecord:
    """Create a namespace with a semaphore and acquire a unit of it."""
    for made in (
        CreateNamespace(namespace, NamespaceConfig()),
        CreateSemaphore(namespace, ("x",), 1, b""),
    ):
        client.world.finish(execute(client, made))
    claim = Claim(namespace, (Resource(("x",), Mode.COUNT, 1),), "me", b"", 30_000, FOREVER, detached=False)
    outcome = client.begin(lambda done: client.protocol.acquire(claim, on_done=done))
    client.world.finish(outcome)
    return outcome.lease


ENDINGS: dict[str, tuple[Callable[[int], Operation], LeaseState, Loss | None, str]] = {
    "release": (Release, LeaseState.RELEASED, None, "released"),
    "break": (lambda token: Break(token, "host h7 is gone"), LeaseState.LOST, Loss.BROKEN, "host h7 is gone"),
    "delete_semaphore": (
        lambda token: DeleteSemaphore("n", ("x",), force=True),
        LeaseState.LOST,
        Loss.BROKEN,
        "the semaphore was deleted",
    ),
    "drop_namespace": (
        lambda token: DropNamespace("n", force=True),
        LeaseState.LOST,
        Loss.BROKEN,
        "its namespace was dropped",
    ),
}


@pytest.mark.parametrize("how", ENDINGS)
def test_a_client_stops_holding_a_lease_as_soon_as_it_requests_its_end(how: str) -> None:  # P3
    world = World()
    client = world.client()
    client.lose_notices()
    lease = acquire_unit(client, "n")
    operation, state, loss, reason = ENDINGS[how]
    done = execute(client, operation(lease.token))
    assert not client.held_leases(), "before anybody else can be granted"
    world.finish(done)
    assert done.value in (Released(), Done(changed=True))
    assert (lease.state, lease.loss, lease.reason) == (state, loss, reason), "before the caller continues"
    assert not client.protocol.leases


@pytest.mark.parametrize("how", ["break", "delete_semaphore", "drop_namespace"])
def test_a_lease_that_may_have_been_ended_is_released(how: str) -> None:  # P3, P9
    world = World()
    client = world.client()
    lease = acquire_unit(client, "n")
    world.service.reply = lambda node, request: Busy(request.number)
    done = execute(client, ENDINGS[how][0](lease.token), within_ms=500)
    world.finish(done)
    assert isinstance(done.value, Unavailable)
    assert done.value.indefinite
    assert lease.loss is Loss.BROKEN
    world.heal()
    world.run(5_000)
    assert not world.claims()


@pytest.mark.parametrize(
    "operation",
    [
        Break(10_000, "no such lease"),
        DeleteSemaphore("default", ("x",), force=True),
        DropNamespace("elsewhere", force=True),
        DeleteSemaphore("default", ("y",), force=True),
    ],
    ids=str,
)
def test_a_lease_stays_held_when_ending_it_was_refused(operation: Operation) -> None:
    world = World()
    client = world.client()
    outcome = client.acquire(ttl_ms=3_000)
    world.finish(outcome)
    lease = outcome.lease
    done = execute(client, operation)
    world.finish(done)
    assert isinstance(done.value, Refused | NotHeld)
    assert client.held_leases() == [lease]
    world.run(10_000)
    assert client.held_leases() == [lease]
