"""However a client comes to hold a lease, and however little of it is left, it is renewed in time."""

import pytest

from lessor.client.sansio.extensions.resume import LeaseResumer
from lessor.client.sansio.records import DEFAULT_TERMS
from lessor.client.ticket import Ticket

from ...support.fake_service import World
from ...support.tiers import mostly_slow

TTL_MS = 9_000


def finish(world, outcome):
    world.finish(outcome)
    return outcome.value


def left_behind(world, age_ms):
    first = world.client(session_timeout_ms=60_000)
    lease = finish(world, first.acquire("x", TTL_MS))
    first.die()
    world.run(age_ms)
    return first.protocol.session.ticket, Ticket(
        lease.namespace, lease.path, lease.token, lease.claim, TTL_MS, lease.holder, False
    )


def resumed(world, age_ms):
    _, ticket = left_behind(world, age_ms)
    client = world.client()
    arguments = client.protocol, ticket, DEFAULT_TERMS
    outcome = client.begin(lambda done: LeaseResumer(*arguments, on_done=done, deadline_ms=client.now_ms + 10_000))
    return client, finish(world, outcome)


def recovered(world, age_ms):
    ticket, _ = left_behind(world, age_ms)
    client = world.client()
    client.protocol._session._ticket = ticket
    return client, finish(world, client.begin(lambda done: client.protocol.recover(on_done=done)))[0]


def delay_responses(world, for_ms):
    end = world.now + for_ms
    world.delivery = lambda hop: (1 if hop.up else max(1, end - world.now),)


def granted_late(world, age_ms):
    client = world.client(session_timeout_ms=60_000)
    finish(world, client.acquire("opens the session", 0))
    delay_responses(world, age_ms)
    return client, finish(world, client.acquire("x", TTL_MS))


@pytest.mark.parametrize("age_ms", mostly_slow([0, TTL_MS // 2, TTL_MS * 3 // 4, TTL_MS - 300]))
@pytest.mark.parametrize("obtain", mostly_slow([resumed, recovered, granted_late]))
def test_a_held_lease_is_renewed(obtain, age_ms):
    world = World()
    client, lease = obtain(world, age_ms)
    world.run(2 * TTL_MS)
    assert client.holds(lease)
    assert world.service.kinds.count("renewed") <= 8


@pytest.mark.parametrize(("stall_ms", "renewals"), [(TTL_MS // 100, 0), (TTL_MS // 8, 1)])
def test_a_renewal_is_sent_early_if_further_stalls_would_make_it_late(stall_ms, renewals):
    world = World()
    client = world.client()
    finish(world, client.acquire("x", TTL_MS))
    client.begin(lambda _: client.protocol.expect_stalls(stall_ms))
    world.run(100)
    assert world.service.kinds.count("renewed") == renewals


def test_a_renewal_is_awaited_until_its_response_has_arrived():
    """The engine pauses the application's threads for that long."""
    world = World()
    client = world.client()
    finish(world, client.acquire("x", TTL_MS))
    world.run(100)
    assert not client.protocol.awaits_renewal
    delivery, world.delivery = world.delivery, lambda _: ()
    client.begin(lambda _: client.protocol.expect_stalls(TTL_MS))
    world.run(100)
    assert client.protocol.awaits_renewal
    world.delivery = delivery
    world.run(TTL_MS // 6)
    assert (world.service.kinds.count("renewed"), client.protocol.awaits_renewal) == (1, False)
