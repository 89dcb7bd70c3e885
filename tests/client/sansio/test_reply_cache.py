"""A client never fills its session's reply cache, because the service would then refuse its renewals (P10)."""

import pytest

from lessor.client.sansio import send_window
from lessor.core import limits
from lessor.core.wire.commands import Describe, Pin
from lessor.core.wire.requests import Busy
from lessor.core.wire.results import Failed

from ...support.fake_service import World


@pytest.fixture
def client(monkeypatch):
    """A client that holds a lease. The limits keep their proportions."""
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", limits.REPLIES_PER_SESSION_MAX // 64)
    monkeypatch.setattr(limits, "REQUESTS_PER_WITHDRAWAL_MAX", limits.REQUESTS_PER_WITHDRAWAL_MAX // 64)
    monkeypatch.setattr(send_window, "WINDOW", send_window.WINDOW // 64)
    client = World().client()
    client.world.finish(client.acquire("held", 5_000))
    return client


def assert_nothing_was_refused(client):
    results = [getattr(message, "result", None) for hop in client.world.hops for message in hop.messages]
    assert not [result for result in results if isinstance(result, Failed)]
    assert ("held",) in [lease.path for lease in client.held_leases()]


def keep_refusing(client, operation):
    client.world.service.reply = lambda _, request: Busy(request.number) if request.operation == operation else None
    return client.call(operation, within_ms=60_000)


def test_claims_are_given_up_faster_than_they_can_be_withdrawn(client):
    world = client.world
    world.delivery = lambda _: (100,)
    for number in range(1_000):
        call = client.acquire(f"n{number}", 0)
        world.run(10)
        client.abandon(call)
    assert_nothing_was_refused(client)
    world.run(5_000)
    assert not world.leftovers()


@pytest.mark.slow
def test_a_write_that_keeps_being_refused_holds_back_later_work_but_no_renewal(client):
    world = client.world
    stuck = keep_refusing(client, Pin("default", ("x",), "operator"))
    calls = [client.acquire(f"n{number}", 0) for number in range(100)]
    world.run(10_000)
    assert_nothing_was_refused(client)
    world.heal()
    world.finish(stuck, *calls)
    assert all(client.holds(call.lease) for call in calls)


@pytest.mark.slow
def test_a_slow_query_holds_back_nothing(client):
    query = keep_refusing(client, Describe("default", ("x",)))
    client.world.finish(*[client.acquire(f"n{number}", 0) for number in range(200)])
    assert not query.done
    assert_nothing_was_refused(client)


@pytest.mark.slow
def test_releases_leave_room_for_renewals_and_do_not_hold_back_queries(client):
    world = client.world
    calls = [client.acquire(f"n{number}", 0) for number in range(100)]
    world.finish(*calls)
    stuck = keep_refusing(client, Pin("default", ("x",), "operator"))
    releases = [client.release(call.lease, within_ms=60_000) for call in calls]
    world.run(5_000)
    world.finish(query := client.call(Describe("default", ("x",))))
    assert not isinstance(query.value, Exception)
    assert not stuck.done
    assert_nothing_was_refused(client)
    world.heal()
    world.finish(stuck, *releases)
    assert len(world.claims()) == 1
