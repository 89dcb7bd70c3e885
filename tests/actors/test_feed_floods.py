"""P10, P11: a subscriber that floods the event feed with subscriptions is disconnected."""

import random

import pytest

from lessor.core.effects import Role

from ..support.sockets import zmtp_frame
from .target import ENDED, MB, MEMORY_MAX, Target, attack, working_target

pytestmark = pytest.mark.deep


def test_subscription_floods_are_disconnected_and_leak_no_memory() -> None:
    topics = b"".join(zmtp_frame(b"\x01%d" % index + bytes(100)) for index in range(500_000))

    def send_traffic(target: Target, rng: random.Random) -> None:
        with target.peer(Role.FEED) as peer:
            assert not peer.send(topics)

    with working_target() as target:
        for _ in range(10):
            attack(target, "feed_floods", send_traffic, ENDED)
        assert target.memory() < 50 * MB + MEMORY_MAX
