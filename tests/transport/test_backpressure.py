"""ZeroMQ 4.3 aborts the process if a connection drops under backpressure with a heartbeat still buffered.

Sockets therefore accept all input, so a disconnect is noticed even before the peer's messages are read.
"""

import socket as socketlib
from collections.abc import Callable

import pytest
import zmq

from lessor.transport.sockets import (
    Context,
    Port,
    bind_publisher,
    bind_router,
    connect_monitored_dealer,
    is_readable,
    monitor_port,
    read_events,
    receive,
)

from ..support.platforms import needs_linux
from ..support.sockets import BURST, HOST, RawPeer
from ..support.waiting import until


@pytest.mark.parametrize(("bind", "kind"), [(bind_router, b"DEALER"), (bind_publisher, b"SUB")])
@needs_linux("/proc")
def test_port_notices_a_disconnect_before_reading_pending_messages(
    context: Context, endpoint: str, bind: Callable[[Context, str], Port], kind: bytes
) -> None:
    port = bind(context, endpoint)
    monitor = monitor_port(port)
    port_number = int(endpoint.rpartition(":")[2])
    peer = RawPeer(port_number).handshake(kind)
    peer.send(BURST)
    until(lambda: peer.is_drained(port_number), "ZeroMQ to read")
    peer.abort()
    until(lambda: zmq.EVENT_DISCONNECTED in [event for event, _ in read_events(monitor)], "the disconnect")
    messages: list[list[bytes]] = []
    until(lambda: messages.extend(receive(port)) or len(messages) == 1_500, "the messages", interval=0)


def test_client_notices_a_disconnect_before_reading_pending_messages(context: Context) -> None:
    with socketlib.create_server((HOST, 0)) as server:
        socket, monitor = connect_monitored_dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}")
        accepted, _ = server.accept()
        node = RawPeer(accepted)
        node.handshake(b"ROUTER").send(BURST)
        until(lambda: is_readable(socket), "the first message")
        node.abort()
        until(lambda: zmq.EVENT_DISCONNECTED in [event for event, _ in read_events(monitor)], "the disconnect")
