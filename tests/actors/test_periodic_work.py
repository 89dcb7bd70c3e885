"""Periodic work that a node's roles do even when idle."""

from collections.abc import Callable

import pytest

from lessor.actors.links import Links
from lessor.core.effects import Role
from lessor.core.endpoints import parse

from ..support.sockets import RawPeer, zmtp_frame
from ..support.waiting import until
from .conftest import Nodes


def test_every_role_with_peers_refreshes_its_links(
    nodes: Callable[[int], Nodes], monkeypatch: pytest.MonkeyPatch
) -> None:
    callers = set()

    def follow(links: Links) -> int:
        callers.add(links)
        return 10

    monkeypatch.setattr(Links, "maintain_connections", follow)
    nodes(1).start()
    until(lambda: len(callers) == 4, "all but the expiry timer")


@pytest.mark.slow
def test_subscriptions_are_read_while_nothing_is_published(nodes: Callable[[int], Nodes]) -> None:  # P10
    """ZeroMQ retains a disconnected subscriber's subscriptions until they are read."""
    cluster = nodes(1)
    node = cluster.start()
    with RawPeer(parse(cluster.endpoints[1])[1] + Role.FEED).handshake(b"SUB") as reader:
        reader.send(zmtp_frame(b"\x01topic"))
        until(lambda: node._feed._topics == {b"topic"}, "the subscription")
    until(lambda: not node._feed._topics, "the unsubscription")
