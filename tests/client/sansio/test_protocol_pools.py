"""A claim for some names of a pool under faults, and the tries that stand in for it."""

import math

import pytest

from lessor.client.errors import AcquireTimeout
from lessor.core import limits
from lessor.core.wire.commands import FOREVER, Claim, ClaimAny, EndSession
from lessor.core.wire.requests import Request
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Denied

from ...support.fake_service import World
from ...support.tiers import mostly_deep
from ..fake_clients import finished
from .faults import each_fault
from .test_protocol_marks import ask, lose_notices


def pool(size, *, count=1, wait_ms=FOREVER, ttl_ms=30_000, width=6):
    resources = tuple(Resource(("gpu", f"{number:0{width}}")) for number in range(size))
    return ClaimAny("default", resources, "h", b"pool", ttl_ms, wait_ms, False, count=count)


def hold(world, resources, step=64):
    """Let another client take the names, and return a function that frees its last lease."""
    client = world.client()
    for start in range(0, len(resources), step):
        claim = Claim("default", resources[start : start + step], "h", b"", 600_000, 0, False)
        lease = finished(world, ask(client, claim)).lease
    return lambda: client.release(lease)


def list_requests(world):
    operations = [each.operation for hop in world.hops for each in hop.messages if isinstance(each, Request)]
    return [operation for operation in operations if getattr(operation, "data", b"") == b"pool"]


def queue(world, claim, **options):
    free, client = hold(world, claim.resources, claim.count), world.client(**options)
    outcome = ask(client, claim, 50_000)
    world.until(lambda: world.claims(b"pool"))
    world.run(10)
    return client, outcome, free


@pytest.mark.parametrize("size", [1, 16, 500, 2_000])
def test_a_free_pool_takes_one_small_request(size):
    world = World()
    lease = finished(world, ask(world.client(), pool(size))).lease
    (request,) = list_requests(world)
    assert len(request.resources) <= 16
    assert lease.resources == world.claims()[0].resources


@pytest.mark.deep
def test_no_fault_leaves_a_waiter_with_the_wrong_names():  # P3, P6
    def scenario(world):
        _, outcome, free = queue(world, claim := pool(4, count=2, ttl_ms=60_000))
        free()
        assert finished(world, outcome).lease.resources == claim.resources[2:]
        assert len(world.claims(b"pool")) == 1

    each_fault(scenario, nodes=1)


@pytest.mark.parametrize("fault", ["lost notice", "new session"])
def test_the_names_of_a_grant_come_from_the_service(fault):  # P3
    world = World()
    client, outcome, free = queue(world, claim := pool(20))
    if fault == "lost notice":
        world.delivery = lose_notices
    else:
        world.finish(world.client().call(EndSession(client.protocol.session.number)))
    free()
    assert finished(world, outcome).lease.resources == claim.resources[-1:]


def test_a_long_grant_is_confirmed_before_it_is_returned():  # P4
    world = World()
    client, outcome, free = queue(world, pool(2, ttl_ms=600_000), session_timeout_ms=2_000)
    free()
    world.finish(outcome)
    client.die()
    world.run(5_000)
    assert world.claims(b"pool")


@pytest.mark.slow
@pytest.mark.parametrize("size", [200, limits.POOL_NAMES_MAX + 1])
@pytest.mark.parametrize("wait_ms", [0, 1])
def test_no_timeout_is_too_short_to_find_the_last_free_name(size, wait_ms):
    world, claim = World(), pool(size, wait_ms=wait_ms)
    hold(world, claim.resources[1:])
    client = world.client()
    assert finished(world, ask(client, claim, wait_ms or 20)).lease.resources == claim.resources[:1]
    refused = finished(world, ask(client, claim, wait_ms or 20))
    assert type(refused.value) is (AcquireTimeout if wait_ms else Denied)
    assert not getattr(refused.value, "indefinite", False)


@pytest.mark.deep
@pytest.mark.parametrize("end", mostly_deep(["granted", "timeout", "abandoned", "closed"]))
def test_a_waiter_polls_a_pool_that_is_too_large_to_queue_gently(end):
    world, claim = World(), pool(limits.POOL_NAMES_MAX + 1)
    free, client = hold(world, claim.resources), world.client()
    outcome = ask(client, claim, 15_000)
    world.run(10_000)
    assert not any(request.wait_ms for request in list_requests(world))
    assert len(list_requests(world)) < 30 * math.ceil(len(claim.resources) / limits.RESOURCES_PER_CLAIM_MAX)
    if end == "abandoned":
        client.abandon(outcome)
    elif end == "closed":
        world.finish(client.close(), outcome)
    elif end == "timeout":
        assert finished(world, outcome).definite_failure
    free()
    world.run(1_100)
    assert len(world.claims(b"pool")) == (end == "granted")
    assert not client.protocol._acquires.list_pending()


def test_many_waiters_for_a_large_pool_do_not_overfill_a_packet():
    world, claim = World(), pool(256, width=250)
    hold(world, (Resource(("gpu",)),))
    client = world.client()
    for _ in range(40):
        ask(client, claim)
    world.until(lambda: len(world.claims(b"pool")) == 40)
    assert max(len(hop.frame) for hop in world.hops) <= limits.PACKET_BYTES_MAX
