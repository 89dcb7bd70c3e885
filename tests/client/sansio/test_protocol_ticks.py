"""A tick skips the leases that only await their renewal, unless their deadlines have moved (P8)."""

from unittest import mock

from lessor.client.sansio.held_leases import HeldLeases

from ...support.fake_service import FakeClient, World


def make_holder() -> FakeClient:
    world = World()
    client = world.client(session_timeout_ms=600)
    world.finish(client.acquire("x", 60_000))
    world.run(1_000)
    return client


def test_pings_do_not_visit_the_leases() -> None:
    client = make_holder()
    with mock.patch.object(HeldLeases, "tick") as tick:
        client.world.run(10_000)
    assert not tick.called


def test_loss_is_reported_when_a_response_moves_the_deadline_into_the_past() -> None:
    client = make_holder()
    (lease,) = client.held_leases()
    anchor = client.protocol.anchor
    update = anchor.update

    def jump(sent_ms: int, received_ms: int, clock_ms: int) -> bool:
        return update(sent_ms, received_ms, clock_ms + 100_000)

    with mock.patch.object(anchor, "update", jump):
        client.world.run(250)
    assert lease.has_ended
