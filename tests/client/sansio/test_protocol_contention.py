"""The client learns that a conflicting claim is waiting, whatever happens to the notice."""

import pytest

from lessor.client.sansio.extensions.resume import LeaseResumer
from lessor.client.sansio.records import DEFAULT_TERMS, LeaseRecord
from lessor.client.ticket import Ticket
from lessor.core import limits
from lessor.core.wire.commands import EndSession, Ping, Renew
from lessor.core.wire.requests import Request

from ...support.fake_service import LATENCY_MS, FakeClient, Hop, World, delivered

PING_INTERVAL_MS = 10_000 // 3


def hold(client: FakeClient, name: str = "x", ttl_ms: int = 30_000, *, detached: bool = False) -> LeaseRecord:
    outcome = client.acquire(name, ttl_ms, detached=detached)
    client.world.finish(outcome)
    return outcome.lease


def watch(client: FakeClient, lease: LeaseRecord) -> list[float]:
    """Return the list of the times at which the hook is called."""
    calls: list[float] = []
    client.begin(lambda _: client.protocol.watch_contention(lease, lambda: calls.append(client.world.now)))
    client.world.run(100)
    return calls


def requests(hop: Hop) -> list[object]:
    return [message.operation for message in hop.messages if isinstance(message, Request)]


def test_the_hook_is_called_once_even_if_waiters_come_and_go() -> None:
    world = World()
    holder, other = world.client(), world.client()
    lease = hold(holder)
    calls = watch(holder, lease)
    world.finish(other.acquire(timeout_ms=0))
    world.run(2 * PING_INTERVAL_MS)
    assert calls == []
    for _ in range(2):
        world.finish(other.acquire(timeout_ms=100))
        assert len(calls) == 1
    assert len(watch(holder, lease)) == 1


def test_a_lost_notice_is_recovered_by_the_next_ping() -> None:
    world = World()
    holder, other = world.client(), world.client()
    calls = watch(holder, hold(holder))
    holder.lose_notices()
    other.acquire()
    world.run(100)
    assert calls == []
    world.until(lambda: calls, PING_INTERVAL_MS)


def test_contention_survives_a_failover() -> None:
    world = World()
    holder, other = world.client(), world.client()
    calls = watch(holder, hold(holder))
    holder.lose_notices()
    other.acquire()
    world.run(100)
    world.kill(1)
    world.elect(2)
    world.until(lambda: calls, PING_INTERVAL_MS)


def test_a_lease_that_outlived_its_session_is_still_polled() -> None:
    world = World()
    holder, other = world.client(), world.client()
    lease = hold(holder, detached=True)
    calls = watch(holder, lease)
    world.finish(other.call(EndSession(lease.session)))
    other.acquire()
    world.until(lambda: calls, 3 * PING_INTERVAL_MS)
    assert holder.holds(lease)
    assert holder.protocol.session_number != lease.session


def test_a_resumed_lease_is_polled_at_once() -> None:
    world = World()
    first, second, other = world.client(), world.client(), world.client()
    lease = hold(first)
    other.acquire()
    world.run(100)
    world.broken.add(lease.token)
    ticket = Ticket(lease.namespace, lease.path, lease.token, lease.claim, lease.ttl_ms, lease.holder, detached=False)
    resumed = second.begin(
        lambda done: LeaseResumer(
            second.protocol, ticket, DEFAULT_TERMS, on_done=done, deadline_ms=second.now_ms + 1000
        )
    )
    world.finish(resumed)
    assert len(watch(second, resumed.lease)) == 1


def test_a_grant_from_the_queue_is_contended_from_the_start() -> None:
    world = World()
    holder, other = world.client(), world.client()
    lease = hold(holder)
    second, third = other.acquire(), other.acquire()
    world.run(100)
    holder.release(lease)
    world.finish(second)
    assert second.lease.contended
    other.release(second.lease)
    world.finish(third)
    assert not third.lease.contended


def test_a_notice_that_arrives_while_a_grant_is_being_confirmed_is_kept() -> None:
    world = World()
    holder, other = world.client(), world.client()
    lease = hold(holder)
    second = other.acquire(ttl_ms=2 * limits.UNCONFIRMED_TTL_MS_MAX)
    world.run(100)
    world.delivery = lambda hop: (200,) if any(isinstance(each, Renew) for each in requests(hop)) else (LATENCY_MS,)
    holder.release(lease)
    world.run(50)
    holder.acquire()
    world.run(50)
    assert not second.done
    world.delivery = delivered
    world.finish(second)
    assert second.lease.contended


@pytest.mark.slow
def test_many_watched_leases_are_polled_in_turn_and_only_until_they_are_contended() -> None:  # P10
    world = World()
    holder, other = world.client(), world.client()
    names = [str(index) for index in range(limits.CLAIMS_PER_PING_MAX + 10)]
    leases = [hold(holder, name) for name in names]
    for lease in leases:
        watch(holder, lease)
    holder.lose_notices()
    for name in names:
        other.acquire(name)
    world.until(lambda: all(lease.contended for lease in leases), 5 * PING_INTERVAL_MS)
    world.hops.clear()
    world.run(3 * PING_INTERVAL_MS)
    sent = [each for hop in world.hops if hop.client == holder.number for each in requests(hop)]
    assert sum(bool(each.claims) for each in sent if isinstance(each, Ping)) <= 1


def test_a_client_that_never_pings_does_not_accumulate_watched_leases() -> None:  # P10
    world = World()
    client = world.client(auto_ping=False)
    for _ in range(10):
        taken = client.acquire()
        world.finish(taken)
        client.protocol.watch_contention(taken.lease, lambda: None)
        world.finish(client.release(taken.lease))
    assert len(client.protocol._pings._watched) <= 3
