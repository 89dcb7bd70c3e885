"""Retries and the data in flight adapt to a slow link, in virtual time."""

from collections.abc import Sequence

import pytest

from lessor.core import limits
from lessor.core.wire.commands import Claim, ListClaims, Operation
from lessor.core.wire.requests import Request
from lessor.core.wire.results import ClaimPage

from ...support.fake_service import Hop, World, delivered

LEADER = 1


def delay_responses(world: World, delay_ms: float) -> list[Operation]:
    """Delay every response. Return a list that collects the operations which the leader receives."""
    received: list[Operation] = []

    def deliver(hop: Hop) -> Sequence[float]:
        if hop.up and hop.node == LEADER:
            received.extend(message.operation for message in hop.messages if isinstance(message, Request))
        return (1.0,) if hop.up or hop.node != LEADER else (delay_ms,)

    world.delivery = deliver
    return received


def test_requests_are_sent_only_once_after_a_long_round_trip_has_been_measured() -> None:
    world = World()
    client = world.client()
    received = delay_responses(world, 1_000)
    for name in "abc":
        world.finish(client.acquire(name))
    received.clear()
    for name in "def":
        world.finish(client.acquire(name))
    assert sum(isinstance(operation, Claim) for operation in received) == 3


def test_a_long_timeout_does_not_keep_a_renewal_from_failing_over() -> None:
    """Responses also look slow if the process was paused, or if a query had to wait for its turn."""
    world = World()
    client = world.client(session_timeout_ms=30_000)
    world.finish(client.acquire("first"))
    for delay_ms in (600, 1_100, 2_100):
        delay_responses(world, delay_ms)
        world.finish(client.call(ListClaims("", 0, 10)))
    world.heal()
    short = client.acquire("short", 3_000)
    world.finish(short)
    world.run(900)
    world.delivery = lambda hop: () if hop.node == LEADER else (1.0,)
    world.run(800)
    world.elect(2)
    world.run(4_000)
    assert client.holds(short.lease)


def test_a_query_whose_response_takes_long_is_not_repeated() -> None:
    """Each copy would queue another large response behind the first."""
    world = World()
    client = world.client()
    world.finish(client.acquire())
    received = delay_responses(world, 5_000)
    world.finish(client.call(ListClaims("", 0, 10)))
    assert sum(isinstance(operation, ListClaims) for operation in received) == 1


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("outage_ms", [100, 1_000, 3_000, 8_000])
def test_a_query_that_was_held_back_reaches_the_leader_after_an_outage(nodes: int, outage_ms: int) -> None:
    """The leader must not be blamed for its silence while the query is held back, or it is held back forever."""
    world = World(nodes=nodes)
    client = world.client()
    world.finish(client.call(ListClaims("", 0, 10)))
    world.delivery = lambda hop: () if hop.node == LEADER else delivered(hop)
    outcome = client.call(ListClaims("", 0, 10), 60_000)
    world.run(outage_ms)
    world.delivery = delivered
    world.run(2 * limits.RETRY_MS_MAX)
    assert isinstance(outcome.value, ClaimPage)


def test_data_is_held_back_on_a_slow_link_but_not_on_a_fast_one() -> None:
    for delay_ms, expected in ((500, 1), (1, 8)):
        world = World()
        client = world.client()
        world.finish(client.acquire())
        received = delay_responses(world, delay_ms)
        world.finish(*[client.acquire(f"a{number}", size=60_000) for number in range(16)])
        received.clear()
        outcomes = [client.acquire(f"b{number}", size=60_000) for number in range(8)]
        world.until(lambda received=received: any(isinstance(operation, Claim) for operation in received))
        world.run(0.5)
        assert sum(isinstance(operation, Claim) for operation in received) == expected
        world.finish(*outcomes)


def test_a_long_timeout_does_not_keep_a_ping_from_failing_over() -> None:
    world = World()
    client = world.client(session_timeout_ms=3_000)
    tied_to_session = client.acquire("x", 0)
    world.finish(tied_to_session)
    for delay_ms in (600, 1_100):
        delay_responses(world, delay_ms)
        world.finish(client.call(ListClaims("", 0, 10)))
    world.heal()
    world.delivery = lambda hop: () if hop.node == LEADER else (1.0,)
    world.run(800)
    world.elect(2)
    for _ in range(40):
        world.run(100)
        assert client.holds(tied_to_session.lease)
