"""Whole conversations, repeated with every fault on every packet (P3, P6, P8, P9).

After each event, the world checks that leases counted as held are held, and that definite outcomes do not change.
"""

from collections.abc import Callable

import pytest

from lessor.client.errors import AcquireTimeout, LessorError, Unavailable
from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core.wire.commands import FOREVER, Ping
from lessor.core.wire.results import Denied, Released, Renewed

from ...support.fake_service import FakeClient, Outcome, World
from .faults import each_fault

pytestmark = pytest.mark.deep

SETTLE_MS = 4_000
"""Enough for late packets, a ping and retries."""


def release_all(client: FakeClient, *outcomes: Outcome) -> None:
    """Release these leases; each release must find its lease still held (P6)."""
    releases = [client.release(outcome.lease) for outcome in outcomes]
    client.world.finish(*releases)
    assert all(outcome.value == Released() for outcome in releases), client.world.format_trace()


def assert_executed_once(world: World, *outcomes: Outcome) -> None:
    """Each acquire must reach the service's state exactly once, however often it was sent (P6)."""
    for outcome in outcomes:
        assert len(world.service.executed.get(outcome.tag, [])) == 1, world.format_trace()


def assert_settled(world: World, claims: int = 0) -> None:
    """Only this many claims may remain, and no pending request except pings."""
    world.run(SETTLE_MS)
    assert not world.leftovers(), world.format_trace()
    assert len(world.claims()) == claims, world.format_trace()
    calls = [call.operation for client in world.clients for call in client.protocol._requests.list_pending()]
    assert all(isinstance(operation, Ping) for operation in calls), "every call has completed"


def try_acquire_granted_and_denied(world: World) -> None:
    first, second = world.client(), world.client()
    taken = first.acquire(timeout_ms=0)
    world.finish(taken)
    tried = second.acquire(timeout_ms=0)
    world.finish(tried)
    assert isinstance(tried.value, Denied)
    release_all(first, taken)
    assert_executed_once(world, taken)
    assert_settled(world)


def two_waiters(world: World) -> None:
    first, second, third = world.client(), world.client(), world.client()
    taken = first.acquire()
    world.finish(taken)
    waiting = [second.acquire(), third.acquire(ttl_ms=0)]
    world.run(60)
    release_all(first, taken)
    world.until(lambda: any(outcome.done for outcome in waiting))
    served, later = waiting if waiting[0].done else waiting[::-1]  # a delay may swap them
    world.run(2)
    assert not later.done
    release_all(second if served is waiting[0] else third, served)
    world.finish(later)
    release_all(third if served is waiting[0] else second, later)
    assert_executed_once(world, taken, *waiting)
    assert_settled(world)


def wait_times_out(world: World) -> None:
    first, second = world.client(), world.client()
    taken = first.acquire()
    world.finish(taken)
    waiting = second.acquire(timeout_ms=400)
    world.finish(waiting)
    assert isinstance(waiting.value, AcquireTimeout | Unavailable)
    assert_settled(world, claims=1)
    release_all(first, taken)
    assert_settled(world)


def wait_times_out_around_its_grant(world: World) -> None:
    first, second = world.client(), world.client()
    taken = first.acquire()
    world.finish(taken)
    waiting = second.acquire(timeout_ms=400)
    world.run(400 - 1)
    release_all(first, taken)
    world.finish(waiting)
    if isinstance(waiting.value, LeaseRecord):
        release_all(second, waiting)
    assert_settled(world)


def timeout_shorter_than_a_round_trip(world: World) -> None:
    client = world.client()
    waiting = client.acquire(timeout_ms=4)
    world.finish(waiting)
    if isinstance(waiting.value, LeaseRecord):
        release_all(client, waiting)
    assert_settled(world)


def renewed_lease(world: World) -> None:
    client = world.client(session_timeout_ms=6_000)
    taken = client.acquire(ttl_ms=5_000)
    world.finish(taken)
    renewed = client.renew(taken.lease, 9_000)
    world.finish(renewed)
    assert isinstance(renewed.value, Renewed)
    world.run(10_000)
    assert client.holds(taken.lease), world.format_trace()
    release_all(client, taken)
    assert_executed_once(world, taken)
    assert_settled(world)


def lease_without_ttl(world: World) -> None:
    client = world.client(session_timeout_ms=6_000)
    taken = client.acquire(ttl_ms=0)
    world.finish(taken)
    world.run(9_000)
    assert client.holds(taken.lease), world.format_trace()
    release_all(client, taken)
    assert_settled(world)


def closing_while_waiting_and_while_holding(world: World) -> None:
    first, second = world.client(), world.client()
    held = [first.acquire(), first.acquire("y", ttl_ms=0)]
    world.finish(*held)
    waiting = [second.acquire(), second.acquire("y")]
    world.run(50)
    world.finish(second.close(within_ms=9_000))
    assert all(isinstance(outcome.value, LessorError) for outcome in waiting)
    world.finish(first.close(within_ms=9_000))
    assert all(outcome.lease.state is LeaseState.RELEASED for outcome in held)
    assert_settled(world)


def many_callers_of_one_client(world: World) -> None:
    client = world.client()
    outcomes = [client.acquire(f"name {number}", timeout_ms=FOREVER if number % 2 else 0) for number in range(5)]
    last = client.acquire("name 0")
    world.finish(*outcomes)
    release_all(client, *outcomes)
    world.finish(last)
    assert_executed_once(world, *outcomes, last)
    release_all(client, last)
    assert_settled(world)


def leader_dies(world: World) -> None:
    first, second = world.client(), world.client()
    taken = first.acquire()
    world.finish(taken)
    waiting = second.acquire()
    world.run(50)
    world.kill(1)
    world.run(60)
    world.elect(3)
    release_all(first, taken)
    world.finish(waiting)
    release_all(second, waiting)
    assert_executed_once(world, taken, waiting)
    assert_settled(world)


def leader_is_replaced(world: World) -> None:
    first, second = world.client(), world.client(session_timeout_ms=6_000)
    taken = first.acquire()
    world.finish(taken)
    waiting = second.acquire()
    world.run(50)
    world.elect(2)
    release_all(first, taken)
    world.finish(waiting)
    release_all(second, waiting)
    assert_executed_once(world, taken, waiting)
    assert_settled(world)


CONVERSATIONS = (
    try_acquire_granted_and_denied,
    two_waiters,
    wait_times_out,
    wait_times_out_around_its_grant,
    timeout_shorter_than_a_round_trip,
    renewed_lease,
    lease_without_ttl,
    closing_while_waiting_and_while_holding,
    many_callers_of_one_client,
    leader_dies,
    leader_is_replaced,
)


@pytest.mark.parametrize("scenario", CONVERSATIONS)
def test_a_fault_on_any_packet_neither_changes_the_outcome_nor_leaves_claims(scenario: Callable[[World], None]) -> None:
    assert each_fault(scenario) > 40


@pytest.mark.parametrize(
    ("after_ms", "timeout_ms"), [*((after_ms, FOREVER) for after_ms in (0, 1, 2, 3, 4, 5, 30)), (3, 0), (4, 0), (5, 0)]
)
def test_an_abandoned_acquire_leaves_nothing_behind_under_any_fault(after_ms: int, timeout_ms: int) -> None:
    def scenario(world: World) -> None:
        client = world.client()
        outcome = client.acquire(timeout_ms=timeout_ms)
        world.run(after_ms)
        client.abandon(outcome)
        assert_settled(world)

    each_fault(scenario, nodes=2)


@pytest.mark.parametrize("after_ms", [0, 1, 2])
def test_a_wait_abandoned_around_its_grant_leaves_nothing_behind_under_any_fault(after_ms: int) -> None:
    def scenario(world: World) -> None:
        first, second = world.client(), world.client()
        taken = first.acquire()
        world.finish(taken)
        waiting = second.acquire()
        world.run(60)
        first.release(taken.lease)
        world.run(after_ms)
        second.abandon(waiting)
        assert_settled(world)

    each_fault(scenario, nodes=1)


@pytest.mark.parametrize("adopt", [True, False])
def test_a_leader_dying_with_a_request_changes_no_outcome_under_any_fault(*, adopt: bool) -> None:
    def scenario(world: World) -> None:
        client = world.client()
        warm = client.acquire("warm")
        world.finish(warm)
        world.service.commits_stalled = True
        taken, back = client.acquire(), client.release(warm.lease)
        world.run(20)
        world.kill(1)
        world.run(60)
        world.elect(2, adopt=adopt)
        world.finish(taken, back)
        assert back.value == Released()
        release_all(client, taken)
        assert_executed_once(world, warm, taken)
        assert_settled(world)

    each_fault(scenario)
