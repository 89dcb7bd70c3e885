"""A short timeout limits the wait for a lock. It does not turn a slow response into an outage."""

import pytest

from lessor.client.errors import AcquireTimeout, Unavailable
from lessor.client.sansio.acquire import RESPONSE_GRACE_MS

from ...support.fake_service import World


@pytest.mark.parametrize("slow_from_ms", [0, 30], ids=["claim", "withdrawal"])
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("taken", [False, True])
def test_a_slow_response_is_awaited(taken, has_session, slow_from_ms):
    world = World()
    client = world.client()
    if taken:
        world.finish(world.client().acquire("x", 60_000))
    if has_session:
        world.finish(client.acquire("y", 60_000))
    start = world.now + slow_from_ms
    world.delivery = lambda hop: (1 if hop.up or world.now < start else max(1, start + 650 - world.now),)
    outcome = client.acquire("x", 60_000, timeout_ms=50)
    world.finish(outcome)
    if taken:
        assert isinstance(outcome.value, AcquireTimeout)
        assert not outcome.value.indefinite
    else:
        assert client.holds(outcome.lease)


def test_an_outage_is_still_reported():
    world = World()
    world.delivery = lambda _: ()
    outcome = world.client().acquire("x", timeout_ms=50)
    world.finish(outcome, within_ms=RESPONSE_GRACE_MS + 10)
    assert isinstance(outcome.value, Unavailable)
