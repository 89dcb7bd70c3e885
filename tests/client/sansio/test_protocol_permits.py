"""A client learns the details of its permits despite lost messages."""

import pytest

from lessor.core.wire.versions import BASELINE

from ...support.fake_service import World
from ...support.marks import permit, permits
from ..fake_clients import finished
from .previous_nodes import PreviousNodes
from .test_protocol_marks import ask, lose_notices


@pytest.mark.parametrize("wait_ms", [0, 20_000])
@pytest.mark.parametrize("fault", ["lost notice", "missed announcement"])
def test_every_permit_is_reported_and_none_is_taken_twice(fault, wait_ms):
    nodes = PreviousNodes(world := World(version=BASELINE))
    client = world.client()
    world.finish(ask(client, permit("a" if wait_ms else "other", limit=1, per_ms=100)))
    if fault == "missed announcement" and not wait_ms:
        nodes.forget()
    parts = permit("a", limit=1, per_ms=60_000), permit("b", limit=9, cost=4, per_ms=90_000)
    outcome = ask(client, permits(*parts, wait_ms=wait_ms))
    world.run(20)
    if fault == "lost notice":
        world.delivery = lose_notices
    else:
        nodes.forget()
    assert [info.units_used for info in finished(world, outcome).value.permits] == [1, 4]
    assert world.service.kinds.count("marked") == 3
