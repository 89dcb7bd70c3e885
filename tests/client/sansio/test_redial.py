"""A client whose only address is a load balancer, in virtual time."""

from itertools import chain, repeat

import pytest

from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.redial import QUICK_REDIALS_MAX, REDIAL_INTERVAL_MS, SPARES_MAX, to_address
from lessor.core.effects import ClientConnection
from lessor.core.wire.commands import Ping
from lessor.core.wire.results import Pong
from lessor.transport.packets import encode_packet
from tests.support.fake_nodes import Service

from ...support.tiers import mostly_slow

ADDRESS = "tcp://balancer:7411"
LEADER, FOLLOWER, ISOLATED, HUNG = 1, 2, 3, 4
DURATION_MS = 20_000


def ping(*route, leader_delay_ms=5):
    """Connect to these nodes in turn, repeating the last. Return whether the ping succeeded, and the nodes dialed."""
    service = Service(4, 1.0)
    service.elect(LEADER, 0, adopt=False)
    for node in (LEADER, FOLLOWER):
        service.announce_leader(node, LEADER)
    protocol = Protocol([ADDRESS], session_timeout_ms=60_000, generate_key=lambda: b"k" * 16, random=lambda: 0.5)
    protocol.enable_redial()
    nodes, dialed, connections, replies, results = chain(route, repeat(route[-1])), [], {}, [], []
    protocol.call(Ping(()), on_done=results.append)
    for now in range(5, DURATION_MS, 5):
        for at_ms, send in replies:
            for endpoint, (_, connection) in connections.items():
                if at_ms == now and connection == send.to:
                    protocol.receive(endpoint, encode_packet([send.message]), now)
        if results:
            break
        if (wake_ms := protocol.wake_at_ms()) is not None and now >= wake_ms:
            protocol.tick(now)
        replies += [(now + leader_delay_ms, send) for send in service.tick(LEADER, now)]
        for packet in protocol.take_output():
            if packet.endpoint in connections:
                node, connection = connections[packet.endpoint]
                sends = [] if node == HUNG else service.handle(node, connection, packet.frame, now)
                replies += [(now + (leader_delay_ms if node == LEADER else 5), send) for send in sends]
                continue
            protocol.handle_send_failure(packet)
            if to_address(packet.endpoint) == ADDRESS:
                dialed.append(next(nodes))
                connections[packet.endpoint] = dialed[-1], ClientConnection(bytes([len(dialed)]))
                protocol.handle_connect(packet.endpoint, now)
        for endpoint in protocol.pop_idle_endpoints():
            connections.pop(endpoint, None)
    return [type(result) for result in results] == [Pong], dialed


@pytest.mark.parametrize("first", [FOLLOWER, ISOLATED, HUNG])
@pytest.mark.parametrize("second", [FOLLOWER, ISOLATED, HUNG])
def test_redials_until_it_reaches_the_leader(first, second):
    assert ping(first, second, LEADER) == (True, [first, second, LEADER])


@pytest.mark.parametrize("other", mostly_slow([FOLLOWER, ISOLATED, HUNG]))
@pytest.mark.parametrize("before", mostly_slow([(), (HUNG,)]))
def test_keeps_its_only_connection_to_a_slow_leader(before, other):
    assert ping(*before, LEADER, other, leader_delay_ms=3_000)[0]


@pytest.mark.parametrize(
    ("node", "limit"),
    mostly_slow(
        [
            (HUNG, 1 + SPARES_MAX),
            (ISOLATED, DURATION_MS // REDIAL_INTERVAL_MS),
            (FOLLOWER, QUICK_REDIALS_MAX + DURATION_MS // REDIAL_INTERVAL_MS),
        ]
    ),
)
def test_dials_are_bounded_without_a_leader(node, limit):
    succeeded, dialed = ping(node)
    assert not succeeded
    assert 1 < len(dialed) <= limit
