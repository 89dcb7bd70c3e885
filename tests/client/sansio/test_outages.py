"""A client's load follows the calls that are still waiting, during an outage and after it (P6, P9, P10)."""

import pytest

from lessor.client.errors import KeyRefused, Unavailable
from lessor.client.sansio.leader_search import QUICK_PROBE_MS
from lessor.client.sansio.requests import RESPONSE_TIMEOUT_MS
from lessor.core.wire.commands import Claim, Describe, Withdraw
from lessor.core.wire.requests import Request

from ...support.fake_service import World
from ...support.tiers import mostly_slow


def warm(world, **options):
    client = world.client(**options)
    world.finish(client.acquire("warm", 0))
    return client


def sent(world, kind=object):
    """Return the requests since the last call."""
    hops, world.hops = world.hops, []
    return [
        m for hop in hops if hop.up for m in hop.messages if isinstance(m, Request) and isinstance(m.operation, kind)
    ]


def hang(world):
    world.unresponsive.update(world.up)


def kill_two(world):
    world.kill(1)
    world.kill(2)
    world.depose()


OUTAGES = pytest.mark.parametrize("begin_outage", [World.depose, hang, kill_two])


@pytest.mark.slow
@OUTAGES
def test_traffic_and_memory_do_not_grow_with_an_outage(begin_outage):
    world = World()
    client = warm(world)
    begin_outage(world)
    waiter = client.acquire("patient")
    for second in range(60):
        calls = [client.acquire(f"n{second}.{number}", timeout_ms=1_000) for number in range(10)]
        world.run(1_001)
        assert all(isinstance(call.value, Unavailable) for call in calls)
        count = len(sent(world))
        if second >= 10:
            assert count <= 6
            assert len(client.protocol.list_calls()) <= 15
            assert all(call.definite_failure for call in calls), "they were never sent"
    world.heal()
    world.finish(waiter, within_ms=2_000)
    world.run(2_000)
    assert {request.operation.data for request in sent(world, Claim)} == {waiter.tag}


@pytest.mark.parametrize("detached", mostly_slow([False, True]))
@pytest.mark.parametrize("fate", mostly_slow(["lost", "executed", "delayed"]))
def test_abandoned_claims_are_withdrawn_together_and_never_resent(fate, detached):
    world = World()
    client = warm(world)
    world.delivery = lambda hop: {"lost": (), "executed": (1,), "delayed": (2_500,)}[fate] if hop.up else ()
    calls = [client.acquire(f"n{number % 20}", timeout_ms=1_000, detached=detached) for number in range(40)]
    world.finish(*calls)
    assert all(call.value.indefinite for call in calls)
    sent(world)
    world.heal()
    world.finish(client.acquire("its acknowledgement must not evict the others' replies", 0))
    world.run(5_000)
    requests = sent(world, Claim | Withdraw)
    assert len({request.number for request in requests}) <= 2
    assert not any(world.claims(call.tag) for call in calls)
    assert world.service.kinds.count("granted") == (22 if fate == "executed" else 2)


def test_a_claim_that_its_withdrawal_has_overtaken_is_not_executed():
    world = World()
    client = warm(world)
    world.delivery = lambda _: (100,)
    call = client.acquire("x")
    world.delivery = lambda _: (1,)
    client.abandon(call)
    world.run(200)  # no later request has acknowledged it yet
    assert world.service.kinds.count("granted") == 1


def test_abandoned_claims_do_not_outlive_their_session():
    """Behind a slow link, they once filled session after session, and nothing else was granted for minutes."""
    world = World()
    client = warm(world, session_timeout_ms=900)
    world.delivery = lambda _: ()
    world.finish(*[client.acquire(f"n{number}", timeout_ms=1_000) for number in range(30)])
    world.run(1_000)
    world.heal()
    free_at = world.now

    def one_request_at_a_time(hop):
        nonlocal free_at
        if hop.up:
            free_at = max(free_at, world.now) + 40 * len(hop.messages)
        return (free_at - world.now if hop.up else 1,)

    world.delivery = one_request_at_a_time
    world.finish(client.acquire("afterwards"), within_ms=3_000)
    world.run(5_000)
    assert world.service.kinds.count("granted") == 2


@pytest.mark.slow
@OUTAGES
@pytest.mark.parametrize("has_session", mostly_slow([False, True]))
@pytest.mark.parametrize(
    "call", mostly_slow([lambda c: c.acquire(timeout_ms=0), lambda c: c.call(Describe("default", ("x",)))])
)
def test_calls_that_do_not_wait_fail_quickly_once_an_outage_is_known(call, has_session, begin_outage):
    world = World()
    client = warm(world) if has_session else world.client()
    begin_outage(world)
    start = world.now
    world.finish(call(client))
    assert world.now - start >= 9_999
    for _ in range(20):
        world.finish(outcome := call(client), within_ms=QUICK_PROBE_MS + 5)
        assert isinstance(outcome.value, Unavailable)
        world.run(300)
    patient = client.acquire("y", timeout_ms=5_000)
    world.run(2_000)
    world.heal()
    world.finish(patient)
    assert client.holds(patient.lease)
    world.delivery = lambda _: (QUICK_PROBE_MS,)
    world.finish(outcome := call(client))
    assert not isinstance(outcome.value, Unavailable)


def test_a_rejected_key_never_comes_to_look_like_an_outage():
    world = World()
    client = warm(world)
    for node in list(world.up):
        world.kill(node)
    for _ in range(30):
        outcome = client.acquire(timeout_ms=0)
        world.run(2 * QUICK_PROBE_MS)  # several handshakes take longer than a quick probe
        for endpoint in client.protocol.endpoints:
            client.protocol.handle_disconnect(endpoint, client.now_ms, "rejected")
        client.turn()
        assert isinstance(outcome.value, KeyRefused)


def test_failover_does_not_depend_on_the_bandwidth_estimate():
    world = World()
    client = warm(world)
    world.delivery = lambda _: (300,)
    world.finish(client.acquire("slow", size=9_000))
    world.heal()
    for _ in range(30):
        world.finish(client.call(Describe("default", ("x",))))
    world.delivery = lambda hop: () if hop.node == 1 else (1,)
    world.elect(2)
    world.finish(client.acquire("large", size=60_000), within_ms=RESPONSE_TIMEOUT_MS + 100)


def test_idling_after_a_disconnect_is_not_an_outage():
    world = World()
    client = world.client(60_000)
    world.finish(client.call(Describe("default", ("x",))))
    world.kill(1)
    world.elect(2)
    world.run(9_500)
    world.delivery = lambda _: (150,)
    world.finish(outcome := client.acquire(timeout_ms=0))
    assert client.holds(outcome.lease)


@pytest.mark.parametrize("detached", [False, True])
def test_closing_does_not_resend_a_claim(detached):
    world = World()
    client = warm(world)
    world.delivery = lambda _: ()
    call = client.acquire("x", detached=detached)
    closing = client.close(within_ms=10_000)
    sent(world)
    world.heal()
    world.finish(closing)
    assert not sent(world, Claim)
    assert not world.claims(call.tag)
