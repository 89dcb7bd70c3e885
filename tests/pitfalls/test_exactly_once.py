"""Bugs in other lock services where a lost response releases the wrong lock, leaks one or loses one (P6, P9)."""

import asyncio
from collections.abc import Sequence

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, LeaseState, Unavailable
from lessor.actors.embedded import Embedded
from lessor.client.resources import units
from lessor.core.wire.commands import Release, Renew
from lessor.core.wire.results import Denied, NotHeld, Released

from ..support.fake_service import Hop, World
from ..support.tiers import mostly_slow
from .conftest import Make
from .worlds import TTL_MS, disconnect, has_no_orphans, held, queued, requests, states


def test_etcd_repeated_unlock_deletes_a_newer_lock() -> None:
    """etcd's Unlock sends the key of the lock, which is the same for all locks of a session."""
    world = World()
    client = world.client()
    lease = held(client)
    world.delivery = lambda hop: (1.0, 300.0, 2_000.0) if requests(hop, Release) else (1.0,)
    world.finish(client.release(lease))
    again = held(client)
    world.run(5_000)
    repeated = client.call(Release(lease.token))  # a new request, not a retry
    world.finish(repeated)
    assert repeated.value == NotHeld()
    assert client.held_leases() == [again]
    assert [claim.token for claim in world.claims()] == [again.token]


@pytest.mark.parametrize("taken", mostly_slow([True, False]), ids=["denied", "granted"])
@pytest.mark.parametrize("after_ms", mostly_slow(range(6)))
def test_kazoo_failed_attempt_leaves_its_node(after_ms: int, *, taken: bool) -> None:
    """kazoo's non-blocking acquire tries to delete its node. If the connection breaks then, the node stays."""
    world = World()
    other, client = world.client(), world.client()
    if taken:
        held(other)
    tried = client.acquire(ttl_ms=0, timeout_ms=0)  # a leaked lease would last as long as its session
    world.run(after_ms)
    disconnect(client)
    world.finish(tried)
    if taken:
        assert isinstance(tried.value, Denied | Unavailable)
    assert has_no_orphans(world)
    assert len(world.claims()) == (1 if taken or client.held_leases() else 0)


def test_kazoo_lock_stays_held_after_its_holder_crashes() -> None:
    """With kazoo, waiters blocked forever. Here a release is durable on a majority before it is acknowledged."""
    world = World()
    holder, other = world.client(), world.client()
    lease = held(holder)
    waiting = queued(other)
    world.finish(holder.release(lease))
    holder.die()
    world.finish(waiting, within_ms=20)
    assert other.holds(waiting.lease)


def test_kazoo_semaphore_deadlocks_after_a_failed_attempt(make: Make) -> None:
    """kazoo's semaphore needs a lock to count its units, and a failed attempt left that lock held."""
    one, other = make(), make()
    seats = units("seats", 1, limit=1)
    lease = one.acquire(seats)
    for _ in range(5):
        assert other.try_acquire(seats) is None
    assert lease.release()
    assert other.try_acquire(seats) is not None


def test_curator_forgets_a_lock_that_it_could_not_delete() -> None:
    """CURATOR-678: the client deletes its local data, but the node stays, and each later acquire waits forever."""
    world = World()
    client = world.client()
    lease = held(client)
    disconnect(client)
    released = client.release(lease, within_ms=400)
    world.finish(released)
    assert isinstance(released.value, Unavailable)
    assert released.value.indefinite, "the outcome is unknown"
    world.heal()
    again = client.acquire()
    world.finish(again, within_ms=3_000)
    assert client.held_leases() == [again.lease]


def test_zk_ruby_and_aiozk_leave_the_node_after_a_timeout() -> None:
    """Every later acquire, even by the same client, then waits behind the abandoned queue entry."""
    world = World()
    first, second, third = world.client(), world.client(), world.client()
    lease = held(first)
    abandoned = second.acquire(timeout_ms=400)
    waiting = queued(third)
    world.finish(abandoned)
    assert isinstance(abandoned.value, AcquireTimeout)
    assert not abandoned.value.indefinite
    world.finish(first.release(lease))
    world.finish(waiting, within_ms=20)


def test_zk_ruby_leaves_the_node_after_an_interrupt() -> None:
    """After Ctrl-C in `lock!`, while servers are killed, nodes stay that nothing deletes."""
    world = World()
    first, second = world.client(), world.client()
    held(first)
    waiting = queued(second)
    world.kill(1)
    second.abandon(waiting)
    world.run(500)
    world.elect(2)
    world.run(3_000)
    assert not world.claims(waiting.tag)


def test_dynamolock_heartbeat_fails_after_a_lost_response() -> None:
    """cirello-io/dynamolock: an update succeeds but its response is lost, so the next one expects a stale version."""
    world = World()
    client = world.client()
    lease = held(client)
    renewals = 0

    def drop_responses(hop: Hop) -> Sequence[float]:
        nonlocal renewals
        renewals += requests(hop, Renew)
        return () if not hop.up and renewals == 1 else (1.0,)

    world.delivery = drop_responses
    world.run(5 * TTL_MS)
    assert renewals > 5
    assert (states(client), client.held_leases()) == ([], [lease])


def test_redis_py_cancelled_release_leaves_the_lock_held(node: Embedded, namespace: str) -> None:
    """redis-py's asyncio lock deletes its token first. If the call is cancelled then, it cannot be released."""

    async def main() -> None:
        async with lessor.aio.connect(node.endpoints, namespace) as client:
            for steps in range(4):
                lease = await client.acquire("x", ttl=None, timeout=60)
                release = asyncio.create_task(lease.release())
                for _ in range(steps):
                    await asyncio.sleep(0)
                release.cancel()
                await asyncio.gather(release, return_exceptions=True)
                if steps == 0:  # the release had not started
                    assert lease.held
                    assert await lease.release()
                assert not lease.held

    asyncio.run(main())


def test_redis_py_failed_release_cannot_be_retried() -> None:
    """redis-py's blocking lock deletes its token before the call. Here the client retries the release itself."""
    world = World()
    client, other = world.client(), world.client()
    lease = held(client, ttl_ms=600_000)
    waiting = queued(other)
    world.kill(1)
    released = client.release(lease, within_ms=500)
    world.finish(released)
    assert isinstance(released.value, Unavailable)
    world.elect(2)
    world.finish(waiting, within_ms=3_000)
    assert lease.state is LeaseState.RELEASED
    repeated = client.release(lease)
    world.finish(repeated)
    assert (repeated.value == Released(), other.holds(waiting.lease)) == (False, True)


def test_redis_py_deletes_a_lock_and_reports_it_as_reacquired(client: lessor.Client) -> None:
    """redis-py: `reacquire()` of a `Lock(timeout=0)` sends PEXPIRE 0, which deletes the lock, and returns True."""
    with pytest.raises(BadRequest, match="ttl"):
        client.acquire("x", ttl=0)
    lease = client.acquire("x", ttl=600)
    with pytest.raises(BadRequest, match="ttl"):
        lease.renew(0)
    lease.renew(0.2)
    assert lease.remaining() > 500, "a renewal never shortens a lease"
    [seen] = client.describe("x")
    assert (seen.token, lease.held) == (lease.token, True)
