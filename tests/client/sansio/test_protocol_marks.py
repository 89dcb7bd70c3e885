"""Claims for marks under lost messages, and what the client tells the service about the end of a lease."""

import pytest

from lessor.client.errors import AcquireTimeout
from lessor.client.sansio.endings import MarkingEnding
from lessor.client.states import Loss
from lessor.core.wire import causes
from lessor.core.wire.requests import Notice

from ...support.fake_nodes import IDENTITY
from ...support.fake_service import World, delivered
from ...support.marks import mark, once, permit
from ..fake_clients import finished


def ask(client, claim, within_ms=20_000):
    return client.begin(
        lambda done: client.protocol.acquire(claim, on_done=done, deadline_ms=client.now_ms + within_ms)
    )


def lose_notices(hop):
    return () if any(isinstance(message, Notice) for message in hop.messages) else delivered(hop)


def count_marks(world):
    return world.service.kinds.count("marked") - world.service.kinds.count("unmarked")


def test_a_permit_whose_notice_is_lost_is_not_taken_twice():
    world = World()
    client = world.client()
    finished(world, ask(client, permit("api", limit=1, per_ms=500)))
    world.delivery = lose_notices
    outcome = finished(world, ask(client, permit("api", limit=1, per_ms=60_000, wait_ms=20_000)))
    assert (outcome.value.cause, world.service.kinds.count("marked")) == (causes.MARKED, 2)


@pytest.mark.parametrize(
    ("latency_ms", "stall_ms", "is_usable"), [(1, 0, True), (1, 3_000, False), (200, 0, True), (200, 4_000, False)]
)
def test_a_stall_makes_a_permit_stale_but_a_slow_link_does_not(latency_ms, stall_ms, is_usable):
    world = World()
    client = world.client()
    world.finish(ask(client, mark("while the link is fast")))
    world.delivery = lambda _: (latency_ms,)
    for name in ("a", "b", "c", "api"):
        world.finish(ask(client, permit(name, limit=1, per_ms=1_000)))
    resumes_at = world.now + stall_ms
    world.delivery = lambda hop: (latency_ms if hop.up else max(latency_ms, resumes_at - world.now),)
    outcomes = [ask(client, permit("api", limit=1, per_ms=100, wait_ms=20_000)) for _ in range(8)]
    status = finished(world, outcomes[0]).value
    assert (client.now_ms <= client.protocol.permit_usable_until_ms(status, 100)) == is_usable


def test_a_definite_timeout_leaves_no_permit():  # P9
    world = World()
    client = world.client()
    finished(world, ask(client, permit("api", limit=1, per_ms=100)))
    world.delivery = lose_notices
    outcome = finished(world, ask(client, permit("api", limit=1, per_ms=60_000, wait_ms=150), 150))
    assert (type(outcome.value), outcome.value.indefinite) == (AcquireTimeout, False)
    assert (world.service.kinds.count("marked"), count_marks(world)) == (2, 0)


@pytest.mark.parametrize("releases", [True, False])
def test_closing_does_not_overtake_the_mark_of_finished_work(releases):  # P15
    world = World()
    client, other = world.client(), world.client()
    lease = finished(world, ask(client, once("e"))).lease
    duplicate = ask(other, once("e", wait_ms=20_000))
    lease.ending = MarkingEnding(is_done=True)
    if releases:
        world.delivery = lambda _: ()
        client.release(lease)
        world.run(5)
    world.delivery = lose_notices
    world.finish(client.close(), duplicate)
    assert duplicate.value.cause == causes.ALREADY_MARKED


def test_a_mark_that_times_out_while_the_client_closes_is_sent_again():  # P15
    world = World()
    client = world.client()
    lease = finished(world, ask(client, once("e"))).lease
    lease.ending = MarkingEnding(is_done=True)
    world.delivery = lambda _: ()
    release = client.begin(lambda done: client.protocol.release(lease, on_done=done, deadline_ms=client.now_ms + 100))
    closing = client.close()
    world.finish(release)
    world.delivery = delivered
    world.finish(closing)
    assert count_marks(world) == 1


@pytest.mark.parametrize("terms", [{"max_hold_ms": 4_000}, {"progress_ms": 500}, {"auto_renew": False}])
def test_a_loss_that_the_client_notices_first_is_not_recorded_as_a_release(terms):
    world = World()
    client = world.client()
    lease = finished(world, client.acquire("a", 3_000, **terms)).lease
    world.run(2_500)
    world.pause_clock(3_000)
    world.until(lambda: lease.loss)
    world.finish(client.close())
    ends = [kind for kind in world.service.kinds if kind in ("expired", "released")]
    assert ends == ["expired"]


def test_ticks_skip_unrenewed_leases_until_each_expires():  # P8
    world = World()
    client = world.client()
    ttls_ms = (9_000, 3_000, 6_000)
    leases = [finished(world, client.acquire(str(ms), ms, detached=True, auto_renew=False)).lease for ms in ttls_ms]
    finished(world, client.renew(leases[1], 12_000))
    for lease in (leases[2], leases[0], leases[1]):
        world.run(client.protocol.safe_until_ms(lease) - client.now_ms - 100)
        assert (lease.loss, client.protocol._leases._active) == (None, {})
        world.run(client.protocol.safe_until_ms(lease) - client.now_ms + 1)
        assert lease.loss is Loss.EXPIRED


def take(world, client, claim):
    """Return the finished acquire of a mark."""
    acquires = []
    world.finish(client.begin(lambda done: acquires.append(client.protocol.acquire(claim, on_done=done))))
    return acquires[0]


@pytest.mark.parametrize("is_queued", [False, True])
def test_an_unused_mark_is_withdrawn_even_if_that_request_is_lost_just_before_a_close(is_queued):
    world = World()
    client = world.client()
    if is_queued:
        take(world, client, permit("api", limit=1, per_ms=100))
    acquire = take(world, client, permit("api", limit=1, per_ms=60_000, wait_ms=20_000))
    world.delivery = lambda _: ()
    client.begin(lambda _: client.protocol.abandon(acquire))
    world.run(5)
    world.delivery = delivered
    world.finish(client.close())
    assert count_marks(world) == 0


def test_an_unused_mark_is_not_withdrawn_from_another_cluster():  # P14
    world = World()
    client = world.client()
    old = take(world, client, mark("old"))
    world.replace(0, IDENTITY + 1, noticed=True)
    new = take(world, client, mark("new"))
    assert new.marked[0] == old.marked[0], "the same number is another claim's"
    client.begin(lambda _: client.protocol.abandon(old))
    world.run(1_000)
    assert "unmarked" not in world.service.kinds
