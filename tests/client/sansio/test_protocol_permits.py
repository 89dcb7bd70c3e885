"""A client learns the details of its permits despite lost messages."""

import pytest

from ...support.fake_service import World
from ...support.marks import permit, permits
from ..fake_clients import finished
from .test_protocol_marks import ask, lose_notices


@pytest.mark.parametrize("wait_ms", [0, 20_000])
def test_every_permit_is_reported_and_none_is_taken_twice(wait_ms):
    world = World()
    client = world.client()
    world.finish(ask(client, permit("a" if wait_ms else "other", limit=1, per_ms=100)))
    parts = permit("a", limit=1, per_ms=60_000), permit("b", limit=9, cost=4, per_ms=90_000)
    outcome = ask(client, permits(*parts, wait_ms=wait_ms))
    world.run(20)
    world.delivery = lose_notices
    assert [info.units_used for info in finished(world, outcome).value.permits] == [1, 4]
    assert world.service.kinds.count("marked") == 3
