"""Sockets: queues are limited, nothing is queued for an absent peer, and connection events are reported."""

import itertools
import socket as socketlib
import threading
from collections.abc import Callable

import pytest
import zmq

from lessor.core import limits
from lessor.transport import sockets
from lessor.transport.fd_limits import NoDescriptors
from lessor.transport.sockets import (
    Context,
    Socket,
    dealer,
    monitor_connection,
    monitor_port,
    publisher,
    read_events,
    readable,
    receive,
    router,
    send,
    subscriber,
    watched_dealer,
)

from ..support.shortages import refuse_thread
from ..support.sockets import GREETING, HOST, RawPeer, free_port, make_context, zmtp_frame
from ..support.waiting import until

FEW = 20
KILOBYTES = bytes(64 * 1024)
LOOK_S = 0.02


def arrived(socket: Socket, what: str = "a message") -> list[list[bytes]]:
    return until(lambda: receive(socket), what, every=0.005)


def connected(context: Context, endpoint: str) -> Socket:
    """A dealer whose connection is established."""
    socket = dealer(context, endpoint)
    until(lambda: socket.poll(0, zmq.POLLOUT), "the connection", every=0.005)
    return socket


def wait_for(monitor: Socket, *events: int) -> list[int]:
    """Wait until a monitor has reported these events in this order; return all events up to then."""
    seen: list[int] = []

    def look() -> bool:
        seen.extend(event for event, _ in read_events(monitor))
        left = iter(seen)
        return all(event in left for event in events)

    until(look, f"the events {[zmq.Event(event) for event in events]!r}", every=0.005)
    return seen


# --- queues exist only for connected peers ---------------------------------------------------------------------------


def test_nothing_is_queued_for_an_unreachable_peer(context: Context, endpoint: str) -> None:  # P10
    socket = dealer(context, endpoint)
    assert not any(send(socket, [b"early %d" % number]) for number in range(100))
    port = router(context, endpoint)
    until(lambda: send(socket, [b"in time"]), "the connection", every=0.005)
    assert [frames[-1] for frames in arrived(port)] == [b"in time"]


def test_nothing_is_queued_for_a_disconnected_peer(context: Context, endpoint: str) -> None:  # P10
    port = router(context, endpoint)
    socket = dealer(context, endpoint)
    monitor = monitor_connection(socket)
    until(lambda: send(socket, [b"hello"]), "the connection", every=0.005)
    arrived(port)
    port.close()
    wait_for(monitor, zmq.EVENT_DISCONNECTED)
    until(lambda: not send(socket, [b"too late"]), "the connection to be given up", every=0.005)
    assert not any(send(socket, [b"too late"]) for _ in range(100))
    port = until(lambda: try_router(context, endpoint), "the port to be free again")
    until(lambda: send(socket, [b"back"]), "the next connection", every=0.005)
    assert [frames[-1] for frames in arrived(port)] == [b"back"]


def try_router(context: Context, endpoint: str) -> Socket | None:
    try:
        return router(context, endpoint)
    except zmq.ZMQError:
        return None


def test_a_dealer_drops_packets_for_a_slow_peer_and_never_blocks(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "SOCKET_QUEUE_MESSAGES", FEW)
    port = router(context, endpoint)
    socket = connected(context, endpoint)
    taken = sum(send(socket, [KILOBYTES]) for _ in range(3000))
    assert FEW <= taken < 1000, "the two queues and what the kernel holds, of 64 KiB each"
    got = 0

    def all_of_them() -> bool:
        nonlocal got
        got += len(receive(port))
        return got == taken

    until(all_of_them, "what was taken to arrive", every=0.001)


def test_a_router_drops_packets_for_a_slow_client_and_serves_the_others(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "SOCKET_QUEUE_MESSAGES", FEW)
    port = router(context, endpoint)
    slow, quick = connected(context, endpoint), connected(context, endpoint)
    send(slow, [b"slow"])
    [[slow_identity, _]] = arrived(port)
    send(quick, [b"quick"])
    [[quick_identity, _]] = arrived(port)
    sent = sum(send(port, [slow_identity, KILOBYTES]) for _ in range(3000))
    assert send(port, [quick_identity, b"answer"])
    assert arrived(quick) == [[b"answer"]]
    got = 0

    def no_more() -> bool:
        nonlocal got
        news = len(receive(slow))
        got += news
        return got >= FEW and not news and not slow.poll(200)

    until(no_more, "the slow client to read its queue up", every=0)
    assert got == sent < 1000, "the sender knows what was dropped"


def test_sending_to_a_disconnected_client_returns_false(context: Context, endpoint: str) -> None:
    port = router(context, endpoint)
    socket = connected(context, endpoint)
    send(socket, [b"question"])
    [[identity, _]] = arrived(port)
    socket.close()
    until(lambda: not send(port, [identity, b"answer"]), "its end to be noticed", every=0.005)
    assert not send(port, [b"nobody", b"answer"])


def test_a_frame_that_is_too_large_ends_its_connection_and_the_next_one_is_good(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10, P11
    monkeypatch.setattr(limits, "SOCKET_MESSAGE_BYTES_MAX", 1000)
    port = router(context, endpoint)
    socket = connected(context, endpoint)
    monitor = monitor_connection(socket)
    send(socket, [bytes(1001)])
    wait_for(monitor, zmq.EVENT_DISCONNECTED, zmq.EVENT_HANDSHAKE_SUCCEEDED)
    until(lambda: send(socket, [bytes(1000)]), "the next connection", every=0.005)
    assert [frames[1:] for frames in arrived(port)] == [[bytes(1000)]]


def test_a_burst_leaves_the_rest_for_the_next_read(context: Context, endpoint: str) -> None:
    port = router(context, endpoint)
    socket = connected(context, endpoint)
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
    port = router(context, endpoint)
    socket = connected(context, endpoint)
    most = limits.PACKET_FRAMES_MAX
    send(socket, [b"part"] * 10_000)
    send(socket, [b"next"] * (most - 1))
    got = arrived(port)
    while len(got) < 2:
        got += arrived(port)
    assert [frames[1:] for frames in got] == [[b"part"] * most, [b"next"] * (most - 1)]


def test_receiving_nothing_does_not_block(context: Context, endpoint: str) -> None:
    port = router(context, endpoint)
    assert receive(port) == []
    assert not readable(port)


# --- connection events -----------------------------------------------------------------------------------------------


def test_a_monitor_reports_a_failed_a_new_and_a_lost_connection(context: Context, endpoint: str) -> None:
    monitor = monitor_connection(dealer(context, endpoint))
    assert set(wait_for(monitor, zmq.EVENT_CLOSED)) == {zmq.EVENT_CLOSED}
    port = router(context, endpoint)
    seen = wait_for(monitor, zmq.EVENT_HANDSHAKE_SUCCEEDED)
    assert zmq.EVENT_DISCONNECTED not in seen
    assert read_events(monitor) == []
    port.close()
    wait_for(monitor, zmq.EVENT_DISCONNECTED)


@pytest.mark.parametrize(
    "said",
    [
        b"",
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"\xff" * 100,
        GREETING.replace(b"NULL\0", b"PLAIN"),
        GREETING + zmtp_frame(b"a message before the handshake"),
    ],
)
def test_a_monitor_reports_failed_handshakes(context: Context, endpoint: str, said: bytes) -> None:  # P11
    monitor = monitor_port(router(context, endpoint))
    seen: list[int] = []

    def told() -> bool:
        seen.extend(event for event, _ in read_events(monitor))
        return any(event & sockets.HANDSHAKE_FAILURES for event in seen)

    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.send(said)
    until(told, "the monitor to tell", every=0.005)


def test_a_monitor_reports_no_failure_for_good_connections(context: Context, endpoint: str) -> None:
    port = router(context, endpoint)
    monitor = monitor_port(port)
    socket = connected(context, endpoint)
    send(socket, [b"hello"])
    arrived(port)
    socket.close()
    assert wait_for(monitor, zmq.EVENT_DISCONNECTED) == [zmq.EVENT_ACCEPTED, zmq.EVENT_DISCONNECTED]


def test_an_unread_monitor_does_not_block_connections(context: Context, endpoint: str) -> None:  # P11
    monitor_port(router(context, endpoint))
    for _ in range(1_500):
        RawPeer(int(endpoint.rpartition(":")[2])).greet(b"DEALER").close()


def test_a_connection_without_a_handshake_is_closed(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(sockets, "HANDSHAKE_MS", 300)
    port = router(context, endpoint)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        assert peer.is_closed()
    assert receive(port) == []


# --- start and end ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("bind", [router, publisher])
def test_a_port_in_use_is_an_error_and_leaves_no_open_socket(
    context: Context, endpoint: str, bind: Callable[[Context, str], Socket]
) -> None:
    other: Context = zmq.Context()
    port = router(context, endpoint)
    with pytest.raises(zmq.ZMQError, match="in use"):
        bind(other, endpoint)
    ended = threading.Thread(target=other.term, daemon=True)  # waits for every open socket
    ended.start()
    ended.join(60)
    assert not ended.is_alive()
    assert not port.closed


def test_unread_messages_do_not_delay_the_end_of_a_context(context: Context, endpoint: str) -> None:
    other: Context = zmq.Context()
    port = router(context, endpoint)
    socket = connected(other, endpoint)
    for _ in range(500):
        send(socket, [KILOBYTES])
    assert port.poll(60_000)
    socket.close()
    ended = threading.Thread(target=other.term, daemon=True)
    ended.start()
    ended.join(60)
    assert not ended.is_alive()


def test_a_port_is_free_again_once_its_context_has_ended() -> None:
    port = free_port()
    for _ in range(5):
        with make_context() as context:
            router(context, f"tcp://{HOST}:{port}")


def test_binding_waits_for_a_port_that_a_stopped_node_of_this_process_still_uses(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = router(context, endpoint)

    class Ending:
        def join(self, timeout: float) -> None:
            before.close()
            until(lambda: _is_free(endpoint), "the port to be free", every=0.005)

    monkeypatch.setattr(sockets, "_ending_contexts", [Ending()])
    assert not router(context, endpoint).closed


def _is_free(endpoint: str) -> bool:
    with socketlib.socket() as probe:
        try:
            probe.bind((HOST, int(endpoint.rpartition(":")[2])))
        except OSError:
            return False
        return True


def test_a_subscriber_finds_a_publisher_that_starts_later_or_restarts(context: Context, endpoint: str) -> None:
    feed = subscriber(context, b"topic")
    feed.connect(endpoint)
    for _ in range(2):
        with make_context() as other:
            port = publisher(other, endpoint)

            def subscription(port: Socket = port) -> list[list[bytes]]:
                readable(feed)  # a subscriber reconnects when it is checked
                return receive(port)

            assert until(subscription, "the subscription", every=0.005) == [[b"\x01topic"]]
            port.send_multipart([b"topic", b"news"])
            assert arrived(feed) == [[b"topic", b"news"]]


def test_a_client_connects_anew_behind_a_proxy_that_accepted_it_too_early(
    context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first connection ends at something that never speaks, as a proxy whose node does not run yet."""
    soon_s = sockets.HANDSHAKE_MS / 2_000
    monkeypatch.setattr(sockets, "HANDSHAKE_MS", 600_000)  # ZeroMQ itself would connect anew after this time
    looks = itertools.count(1)
    with socketlib.create_server((HOST, 0)) as proxy:
        client, monitor = watched_dealer(context, f"tcp://{HOST}:{proxy.getsockname()[1]}")
        silent, _ = proxy.accept()
        proxy.setblocking(False)

        def next_connection() -> socketlib.socket | None:
            assert not send(client, [b"hello"])
            assert next(looks) * LOOK_S <= soon_s, "it takes too long, even without the time of a stall"
            try:
                return proxy.accept()[0]
            except BlockingIOError:
                return None

        again = until(next_connection, "another connection", every=LOOK_S)
        again.setblocking(True)
        with RawPeer(again) as node:
            node.greet(b"ROUTER")
            until(lambda: client.learn(monitor) and client.is_up, "the connection")
            until(lambda: send(client, [b"hello"]), "the message to be sent", every=0.005)
            assert node.read(7) == b"\x00\x05hello"
        silent.close()


def test_no_context_is_made_without_threads_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """ZeroMQ would abort the whole program."""
    monkeypatch.setattr(threading.Thread, "start", refuse_thread)
    with pytest.raises(NoDescriptors, match="no more threads"):
        sockets.make_context()
