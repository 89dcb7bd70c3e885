"""Sockets: queues are bounded, nothing is queued for an absent peer, and connection events are reported."""

import itertools
import socket as socketlib
import threading
from collections.abc import Callable

import pytest
import zmq

from lessor.core import limits
from lessor.platforms.fd_limits import NoDescriptors
from lessor.transport import sockets
from lessor.transport.sockets import (
    Context,
    Socket,
    bind_publisher,
    bind_router,
    connect_dealer,
    connect_monitored_dealer,
    is_readable,
    make_subscriber,
    monitor_connection,
    monitor_port,
    read_events,
    receive,
    send,
)

from ..support.shortages import refuse_thread
from ..support.sockets import GREETING, HOST, RawPeer, free_port, make_context, zmtp_frame
from ..support.waiting import until
from .monitors import wait_for

QUEUE_SIZE = 20
PAYLOAD = bytes(64 * 1024)
POLL_S = 0.02


def wait_for_messages(socket: Socket, description: str = "a message") -> list[list[bytes]]:
    return until(lambda: receive(socket), description, interval=0.005)


def connected_dealer(context: Context, endpoint: str) -> Socket:
    """A dealer whose connection is established."""
    socket = connect_dealer(context, endpoint)
    until(lambda: socket.poll(0, zmq.POLLOUT), "the connection", interval=0.005)
    return socket


# --- queues exist only for connected peers ---------------------------------------------------------------------------


def test_nothing_is_queued_for_an_unreachable_peer(context: Context, endpoint: str) -> None:  # P10
    socket = connect_dealer(context, endpoint)
    assert not any(send(socket, [b"early %d" % number]) for number in range(100))
    port = bind_router(context, endpoint)
    until(lambda: send(socket, [b"in time"]), "the connection", interval=0.005)
    assert [frames[-1] for frames in wait_for_messages(port)] == [b"in time"]


def test_nothing_is_queued_for_a_disconnected_peer(context: Context, endpoint: str) -> None:  # P10
    port = bind_router(context, endpoint)
    socket = connect_dealer(context, endpoint)
    monitor = monitor_connection(socket)
    until(lambda: send(socket, [b"hello"]), "the connection", interval=0.005)
    wait_for_messages(port)
    port.close()
    wait_for(monitor, zmq.EVENT_DISCONNECTED)
    until(lambda: not send(socket, [b"too late"]), "the connection to be dropped", interval=0.005)
    assert not any(send(socket, [b"too late"]) for _ in range(100))
    port = until(lambda: try_router(context, endpoint), "the port to be free again")
    until(lambda: send(socket, [b"back"]), "the next connection", interval=0.005)
    assert [frames[-1] for frames in wait_for_messages(port)] == [b"back"]


def try_router(context: Context, endpoint: str) -> Socket | None:
    try:
        return bind_router(context, endpoint)
    except zmq.ZMQError:
        return None


def test_a_dealer_drops_packets_for_a_slow_peer_and_never_blocks(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "SOCKET_QUEUE_MESSAGES", QUEUE_SIZE)
    port = bind_router(context, endpoint)
    socket = connected_dealer(context, endpoint)
    accepted = sum(send(socket, [PAYLOAD]) for _ in range(3000))
    assert QUEUE_SIZE <= accepted < 1000, "the two queues and what the kernel holds, of 64 KiB each"
    received = 0

    def has_all() -> bool:
        nonlocal received
        received += len(receive(port))
        return received == accepted

    until(has_all, "all accepted messages", interval=0.001)


@pytest.mark.slow
def test_a_router_drops_packets_for_a_slow_client_and_serves_the_others(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "SOCKET_QUEUE_MESSAGES", QUEUE_SIZE)
    port = bind_router(context, endpoint)
    slow, quick = connected_dealer(context, endpoint), connected_dealer(context, endpoint)
    send(slow, [b"slow"])
    [[slow_identity, _]] = wait_for_messages(port)
    send(quick, [b"quick"])
    [[quick_identity, _]] = wait_for_messages(port)
    sent = sum(send(port, [slow_identity, PAYLOAD]) for _ in range(3000))
    assert send(port, [quick_identity, b"answer"])
    assert wait_for_messages(quick) == [[b"answer"]]
    received = 0

    def is_drained() -> bool:
        nonlocal received
        count = len(receive(slow))
        received += count
        return received >= QUEUE_SIZE and not count and not slow.poll(200)

    until(is_drained, "the slow client to drain its queue", interval=0)
    assert received == sent < 1000, "the sender knows what was dropped"


def test_sending_to_a_disconnected_client_returns_false(context: Context, endpoint: str) -> None:
    port = bind_router(context, endpoint)
    socket = connected_dealer(context, endpoint)
    send(socket, [b"question"])
    [[identity, _]] = wait_for_messages(port)
    socket.close()
    until(lambda: not send(port, [identity, b"answer"]), "the disconnect", interval=0.005)
    assert not send(port, [b"nobody", b"answer"])


def test_oversized_frame_closes_the_connection_and_the_client_reconnects(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10, P11
    monkeypatch.setattr(limits, "SOCKET_MESSAGE_BYTES_MAX", 1000)
    port = bind_router(context, endpoint)
    socket = connected_dealer(context, endpoint)
    monitor = monitor_connection(socket)
    send(socket, [bytes(1001)])
    wait_for(monitor, zmq.EVENT_DISCONNECTED, zmq.EVENT_HANDSHAKE_SUCCEEDED)
    until(lambda: send(socket, [bytes(1000)]), "the next connection", interval=0.005)
    assert [frames[1:] for frames in wait_for_messages(port)] == [[bytes(1000)]]


def test_a_burst_leaves_the_rest_for_the_next_read(context: Context, endpoint: str) -> None:
    port = bind_router(context, endpoint)
    socket = connected_dealer(context, endpoint)
    for number in range(50):
        send(socket, [b"%d" % number])
    first: list[bytes] = []
    while len(first) < 30:
        assert port.poll(60_000)
        burst = receive(port, burst=10)
        assert len(burst) <= 10
        first += [frames[-1] for frames in burst]
    assert first == [b"%d" % number for number in range(len(first))]


def test_only_the_first_frames_of_a_message_with_too_many_are_kept(context: Context, endpoint: str) -> None:  # P11
    port = bind_router(context, endpoint)
    socket = connected_dealer(context, endpoint)
    frames_max = limits.PACKET_FRAMES_MAX
    send(socket, [b"part"] * 10_000)
    send(socket, [b"next"] * (frames_max - 1))
    received = wait_for_messages(port)
    while len(received) < 2:
        received += wait_for_messages(port)
    assert [frames[1:] for frames in received] == [[b"part"] * frames_max, [b"next"] * (frames_max - 1)]


def test_receiving_nothing_does_not_block(context: Context, endpoint: str) -> None:
    port = bind_router(context, endpoint)
    assert receive(port) == []
    assert not is_readable(port)


# --- connection events -----------------------------------------------------------------------------------------------


def test_a_monitor_reports_a_failed_a_new_and_a_lost_connection(context: Context, endpoint: str) -> None:
    monitor = monitor_connection(connect_dealer(context, endpoint))
    assert set(wait_for(monitor, zmq.EVENT_CLOSED)) == {zmq.EVENT_CLOSED}
    port = bind_router(context, endpoint)
    seen = wait_for(monitor, zmq.EVENT_HANDSHAKE_SUCCEEDED)
    assert zmq.EVENT_DISCONNECTED not in seen
    assert read_events(monitor) == []
    port.close()
    wait_for(monitor, zmq.EVENT_DISCONNECTED)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff" * 100,
        GREETING.replace(b"NULL\0", b"PLAIN"),
        GREETING + zmtp_frame(b"a message before the handshake"),
    ],
)
def test_a_monitor_reports_failed_handshakes(context: Context, endpoint: str, data: bytes) -> None:  # P11
    monitor = monitor_port(bind_router(context, endpoint))
    seen: list[int] = []

    def has_failure() -> bool:
        seen.extend(event for event, _ in read_events(monitor))
        return any(event & sockets.HANDSHAKE_FAILURES for event in seen)

    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.send(data)
    until(has_failure, "the handshake failure", interval=0.005)


def test_a_monitor_reports_the_end_of_a_connection_without_a_greeting(context: Context, endpoint: str) -> None:  # P11
    """ZeroMQ refuses it before the handshake, so the disconnect is all that tells the guard to forget it."""
    port = bind_router(context, endpoint)
    monitor = monitor_port(port)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        until(lambda: zmq.EVENT_DISCONNECTED in dict(read_events(monitor)), "the disconnect", interval=0.005)


def test_a_monitor_reports_no_failure_for_good_connections(context: Context, endpoint: str) -> None:
    port = bind_router(context, endpoint)
    monitor = monitor_port(port)
    socket = connected_dealer(context, endpoint)
    send(socket, [b"hello"])
    wait_for_messages(port)
    socket.close()
    assert wait_for(monitor, zmq.EVENT_DISCONNECTED) == [zmq.EVENT_ACCEPTED, zmq.EVENT_DISCONNECTED]


@pytest.mark.slow
def test_an_unread_monitor_does_not_block_connections(context: Context, endpoint: str) -> None:  # P11
    monitor_port(bind_router(context, endpoint))
    for _ in range(1_500):
        RawPeer(int(endpoint.rpartition(":")[2])).handshake(b"DEALER").close()


@pytest.mark.slow
def test_a_connection_without_a_handshake_is_closed(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(sockets, "HANDSHAKE_TIMEOUT_MS", 300)
    port = bind_router(context, endpoint)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        assert peer.is_closed()
    assert receive(port) == []


# --- binding and closing ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("bind", [bind_router, bind_publisher])
def test_a_port_in_use_is_an_error_and_leaves_no_open_socket(
    context: Context, endpoint: str, bind: Callable[[Context, str], Socket]
) -> None:
    other: Context = zmq.Context()
    port = bind_router(context, endpoint)
    with pytest.raises(zmq.ZMQError, match="in use"):
        bind(other, endpoint)
    closer = threading.Thread(target=other.term, daemon=True)  # waits for every open socket
    closer.start()
    closer.join(60)
    assert not closer.is_alive()
    assert not port.closed


def test_unread_messages_do_not_delay_context_termination(context: Context, endpoint: str) -> None:
    other: Context = zmq.Context()
    port = bind_router(context, endpoint)
    socket = connected_dealer(other, endpoint)
    for _ in range(500):
        send(socket, [PAYLOAD])
    assert port.poll(60_000)
    socket.close()
    closer = threading.Thread(target=other.term, daemon=True)
    closer.start()
    closer.join(60)
    assert not closer.is_alive()


def test_a_port_is_free_again_once_its_context_has_ended() -> None:
    port = free_port()
    for _ in range(5):
        with make_context() as context:
            bind_router(context, f"tcp://{HOST}:{port}")


def test_binding_waits_for_a_port_that_a_stopped_node_of_this_process_still_uses(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = bind_router(context, endpoint)

    class ClosingContext:
        def join(self, timeout: float) -> None:
            before.close()
            until(lambda: _is_free(endpoint), "the port to be free", interval=0.005)

    monkeypatch.setattr(sockets, "_terminator_threads", [ClosingContext()])
    assert not bind_router(context, endpoint).closed


def _is_free(endpoint: str) -> bool:
    with socketlib.socket() as probe:
        try:
            probe.bind((HOST, int(endpoint.rpartition(":")[2])))
        except OSError:
            return False
        return True


def test_a_subscriber_finds_a_publisher_that_starts_later_or_restarts(context: Context, endpoint: str) -> None:
    feed = make_subscriber(context, b"topic")
    feed.connect(endpoint)
    for _ in range(2):
        with make_context() as other:
            port = bind_publisher(other, endpoint)

            def subscription(port: Socket = port) -> list[list[bytes]]:
                is_readable(feed)  # a subscriber reconnects when it is checked
                return receive(port)

            assert until(subscription, "the subscription", interval=0.005) == [[b"\x01topic"]]
            port.send_multipart([b"topic", b"news"])
            assert wait_for_messages(feed) == [[b"topic", b"news"]]


@pytest.mark.slow
def test_client_reconnects_if_a_proxy_accepts_but_never_responds(
    context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first connection reaches a proxy whose node is not running yet, so no handshake ever arrives."""
    deadline_s = sockets.HANDSHAKE_TIMEOUT_MS / 2_000
    monkeypatch.setattr(sockets, "HANDSHAKE_TIMEOUT_MS", 600_000)  # otherwise ZeroMQ itself would reconnect
    polls = itertools.count(1)
    with socketlib.create_server((HOST, 0)) as proxy:
        client, monitor = connect_monitored_dealer(context, f"tcp://{HOST}:{proxy.getsockname()[1]}")
        unresponsive, _ = proxy.accept()
        proxy.setblocking(False)

        def next_connection() -> socketlib.socket | None:
            assert not send(client, [b"hello"])
            assert next(polls) * POLL_S <= deadline_s, "it takes too long, even without the time of a stall"
            try:
                return proxy.accept()[0]
            except BlockingIOError:
                return None

        second = until(next_connection, "another connection", interval=POLL_S)
        second.setblocking(True)
        with RawPeer(second) as node:
            node.handshake(b"ROUTER")
            until(lambda: client.read_monitor(monitor) and client.is_up, "the connection")
            until(lambda: send(client, [b"hello"]), "the message to be sent", interval=0.005)
            assert node.read(7) == b"\x00\x05hello"
        unresponsive.close()


def test_context_creation_fails_cleanly_if_threads_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """ZeroMQ would abort the whole program."""
    monkeypatch.setattr(threading.Thread, "start", refuse_thread)
    with pytest.raises(NoDescriptors, match="cannot start any more threads"):
        sockets.make_context()
