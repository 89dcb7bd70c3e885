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
    monitor_port,
    publisher,
    read_events,
    readable,
    receive,
    router,
    watched_dealer,
)

from ..support.sockets import BURST, HOST, RawPeer
from ..support.waiting import until


@pytest.mark.parametrize(("bind", "kind"), [(router, b"DEALER"), (publisher, b"SUB")])
def test_port_notices_a_disconnect_before_reading_pending_messages(
    context: Context, endpoint: str, bind: Callable[[Context, str], Port], kind: bytes
) -> None:
    port = bind(context, endpoint)
    monitor = monitor_port(port)
    port_number = int(endpoint.rpartition(":")[2])
    peer = RawPeer(port_number).greet(kind)
    peer.send(BURST)
    until(lambda: peer.all_read(port_number), "ZeroMQ to read")
    peer.break_off()
    until(lambda: zmq.EVENT_DISCONNECTED in [event for event, _ in read_events(monitor)], "the disconnect")
    messages: list[list[bytes]] = []
    until(lambda: messages.extend(receive(port)) or len(messages) == 1_500, "the messages", every=0)


def test_client_notices_a_disconnect_before_reading_pending_messages(context: Context) -> None:
    with socketlib.create_server((HOST, 0)) as server:
        socket, monitor = watched_dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}")
        accepted, _ = server.accept()
        node = RawPeer(accepted)
        node.greet(b"ROUTER").send(BURST)
        until(lambda: readable(socket), "the first message")
        node.break_off()
        until(lambda: zmq.EVENT_DISCONNECTED in [event for event, _ in read_events(monitor)], "the disconnect")
