"""Peers that vanish without closing their connections, as in a power cut, are disconnected."""

import socket as socketlib
from collections.abc import Callable

import pytest
import zmq

from lessor.transport import sockets
from lessor.transport.ingress.packet_drop import drop_packets
from lessor.transport.sockets import (
    Context,
    Socket,
    bind_publisher,
    bind_router,
    make_subscriber,
    monitor_connection,
    monitor_port,
    read_events,
    send,
)

from ..support.platforms import needs_linux
from ..support.sockets import RawPeer
from ..support.waiting import until
from .monitors import wait_for

pytestmark = [
    pytest.mark.deep,
    needs_linux("socket options"),
]


@pytest.fixture(autouse=True)
def short_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "DEAD_PEER_TIMEOUT_S", 2)


def vanish(connection: socketlib.socket) -> None:
    """Make the kernel drop all packets for this socket, so that nothing is acknowledged."""
    drop_packets(connection.fileno())


@pytest.mark.parametrize(("bind", "kind"), [(bind_router, b"DEALER"), (bind_publisher, b"SUB")])
def test_idle_client_that_vanishes_is_disconnected(
    context: Context, endpoint: str, bind: Callable[[Context, str], Socket], kind: bytes
) -> None:  # P10
    monitor = monitor_port(bind(context, endpoint))
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        vanish(peer.handshake(kind).socket)
        wait_for(monitor, zmq.EVENT_DISCONNECTED)


def test_client_that_vanishes_with_a_response_in_flight_is_disconnected(context: Context, endpoint: str) -> None:  # P10
    port = bind_router(context, endpoint)
    monitor = monitor_port(port)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"DEALER").send(b"\0\x05hello")
        [[identity, _]] = until(lambda: sockets.receive(port), "the request")
        vanish(peer.socket)
        assert send(port, [identity, b"answer"])
        wait_for(monitor, zmq.EVENT_DISCONNECTED)


def test_idle_but_live_client_stays_connected(context: Context, endpoint: str) -> None:
    monitor = monitor_port(bind_router(context, endpoint))
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer, RawPeer(int(endpoint.rpartition(":")[2])) as other:
        peer.handshake(b"DEALER")
        vanish(other.handshake(b"DEALER").socket)
        wait_for(monitor, zmq.EVENT_DISCONNECTED)
        assert not peer.is_closed(timeout=1)


def test_a_subscriber_disconnects_from_a_node_that_vanished(context: Context, endpoint: str) -> None:
    """A subscriber never sends, so it would otherwise wait forever for that node's events."""
    port = bind_publisher(context, endpoint)
    connections = monitor_port(port)
    reader = make_subscriber(context)
    monitor = monitor_connection(reader)
    reader.connect(endpoint)
    assert until(lambda: sockets.receive(port), "the subscription") == [[b"\x01"]]
    [(_, descriptor)] = read_events(connections)
    connection = socketlib.socket(fileno=descriptor)
    vanish(connection)
    connection.detach()  # ZeroMQ owns the descriptor
    wait_for(monitor, zmq.EVENT_DISCONNECTED, zmq.EVENT_HANDSHAKE_SUCCEEDED)
