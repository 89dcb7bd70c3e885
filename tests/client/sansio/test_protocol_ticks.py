"""A tick skips the leases that are being kept alive, unless their deadlines have moved (P8)."""

from unittest import mock

import pytest

from lessor.client.sansio.held_leases import HeldLeases

from ...support.fake_service import FakeClient, World


def make_holder(ttl_ms: int = 60_000, session_timeout_ms: int = 600) -> FakeClient:
    world = World()
    client = world.client(session_timeout_ms=session_timeout_ms)
    world.finish(client.acquire("x", ttl_ms))
    world.run(1_000)
    return client


def test_pings_do_not_visit_the_leases() -> None:
    client = make_holder()
    with mock.patch.object(HeldLeases, "tick") as tick:
        client.world.run(10_000)
    assert not tick.called


def test_requests_do_not_visit_leases_without_a_ttl() -> None:
    client = make_holder(0, session_timeout_ms=60_000)
    with mock.patch.object(HeldLeases, "tick") as tick:
        for index in range(10):
            client.world.finish(client.acquire(f"other-{index}", 0))
            client.world.run(1_000)
    assert not tick.called


@pytest.mark.parametrize("ttl_ms", [0, 60_000])
def test_loss_is_reported_when_a_response_moves_the_deadline_into_the_past(ttl_ms: int) -> None:
    client = make_holder(ttl_ms)
    (lease,) = client.held_leases()
    anchor = client.protocol.anchor
    update = anchor.update

    def jump(sent_ms: int, received_ms: int, clock_ms: int) -> bool:
        return update(sent_ms, received_ms, clock_ms + 100_000)

    with mock.patch.object(anchor, "update", jump):
        client.world.run(250)
    assert lease.has_ended
