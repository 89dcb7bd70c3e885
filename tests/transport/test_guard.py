"""The port guard closes connections that send endless messages or floods, and no others."""

import itertools
import os
import socket as socketlib
import struct
import threading
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.core import limits
from lessor.transport.ingress import guard as guard_module
from lessor.transport.ingress.guard import CHECK_MS, CHECK_SUSPECT_MS, IngressGuard
from lessor.transport.ingress.inspection import iter_connections
from lessor.transport.ingress.watchdog import IngressWatchdog
from lessor.transport.sockets import Context, bind_router, send

from ..support.platforms import needs_linux
from ..support.sockets import RawPeer, free_port, zmtp_frame
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from .guards import PART, FakeCounters, GuardedPort

pytestmark = needs_linux("socket introspection")


@pytest.fixture
def port(context: Context, endpoint: str) -> Iterator[GuardedPort]:
    port = GuardedPort(context, endpoint)
    yield port
    port.guard.close()


def send_in_background(peer: RawPeer, *messages: bytes) -> threading.Thread:
    peer.socket.settimeout(60)

    def send_all() -> None:
        for message in messages:
            assert peer.send(message)

    sender = threading.Thread(target=send_all)
    sender.start()
    return sender


# --- connections that are closed -------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("size", mostly_deep(mostly_slow([0, 1, 300, 100_000])))
def test_the_connection_of_an_endless_message_is_closed(port: GuardedPort, size: int) -> None:  # P10, P11
    part = zmtp_frame(bytes(size), more=True)
    with port.peer() as peer, port.peer() as other:
        port.send_until_closed(peer, part * (100_000 // len(part) + 1))
        assert port.counts["messages_endless"] == 1
        assert "127.0.0.1 port" in port.counts.texts[0]
        until(lambda: port.turn() is not None and port.guard.connection_count == 1, "the disconnect", interval=0.002)
        assert (port.counts["connections_open"], port.counts["connections_ended"]) == (1, 1)
        other.send(zmtp_frame(b"still served"))
        assert until(port.turn, "the other's message", interval=0.002)[0][1:] == [b"still served"]


def test_a_message_without_a_known_source_is_read_while_a_connection_is_suspect(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:  # P11
    with port.peer() as suspect, port.peer() as other:
        suspect.send(PART * 5)
        until(
            lambda: port.turn() is not None and len(port.guard._suspects),
            "the connection to become suspect",
            interval=0.002,
        )
        monkeypatch.setattr(guard_module, "get_source_fd", lambda _: guard_module.UNKNOWN_FD)
        other.send(zmtp_frame(b"hello"))
        assert until(port.turn, "the message", interval=0.002)[0][1:] == [b"hello"]
        assert len(port.guard._suspects) == 1


def test_an_endless_message_after_whole_messages_is_detected(port: GuardedPort) -> None:  # P10, P11
    with port.peer() as peer:
        for _ in range(20):
            peer.send(zmtp_frame(bytes(500_000)))
            until(port.turn, "a whole message", interval=0.001)
        port.send_until_closed(peer)
        assert port.counts["messages_endless"] == 1


def test_an_endless_message_among_whole_messages_of_others_is_detected(port: GuardedPort) -> None:  # P10, P11
    stop = threading.Event()
    with port.peer() as peer, port.peer() as busy:

        def work() -> None:
            sent = 0
            while not stop.is_set():
                if sent - port.read < 1_000:  # like a client that waits for responses
                    sent += busy.send(zmtp_frame(b"work"))

        worker = threading.Thread(target=work)
        worker.start()
        port.send_until_closed(peer)
        stop.set()
        until(lambda: port.turn() is not None and not worker.is_alive(), "the worker to end", interval=0.001)
        assert port.counts["messages_endless"] == 1
        busy.send(zmtp_frame(b"last"))
        until(lambda: any(b"last" in frames for frames in port.turn()), "the last message", interval=0.001)


def is_closed_while_sending_slowly(port: GuardedPort, peer: RawPeer) -> bool:
    """Return whether the guard closes a connection although ZeroMQ has read all of its data before each check."""
    [number] = port.guard._connections

    def all_read() -> bool:
        try:
            return guard_module._get_kernel_backlog(number) == 0
        except OSError:
            return True  # the connection is closed

    for _ in range(100):
        peer.send(PART)
        until(all_read, "ZeroMQ to read the data", interval=0.001)
        port.turn()
        if port.counts["messages_endless"]:
            return True
    return False


def test_endless_message_is_detected_after_zeromq_has_read_its_data(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10, P11
    monkeypatch.setattr(guard_module, "ROUND_ROBIN_CONNECTIONS", 0)
    with port.peer() as peer:
        assert is_closed_while_sending_slowly(port, peer)


def test_a_connection_that_reads_nothing_is_also_checked(port: GuardedPort) -> None:  # P10, P11
    """epoll reports a connection when it is readable or writable, and this one is never writable."""
    with port.peer() as peer:
        peer.send(zmtp_frame(b"ask"))
        [[identity, _]] = until(port.turn, "the request", interval=0.002)
        for _ in range(1_000):
            send(port.socket, [identity, bytes(100_000)])
        assert is_closed_while_sending_slowly(port, peer)


def test_a_reader_of_the_feed_may_send_only_a_limited_number_of_bytes(
    context: Context, endpoint: str
) -> None:  # P10, P11
    port = GuardedPort(context, endpoint, feed_bytes=100_000)
    with port.peer(b"SUB") as peer, port.peer(b"SUB") as other:
        other.send(zmtp_frame(b"\x01topic"))
        # One chunk per turn. ZeroMQ does not return from a read while subscriptions come faster than it stores them;
        # in a node, a `FeedGuard` on a thread of its own ends such a flood.
        chunk = b"".join(zmtp_frame(b"\x01%d" % index + bytes(1_000)) for index in range(10))
        until(lambda: port.turn() is not None and not peer.send(chunk), "the connection to be closed", interval=0.001)
        assert port.counts["subscriptions_endless"] == 1
        port.socket.send_multipart([b"topic", b"news"])
        message = zmtp_frame(b"topic", more=True) + zmtp_frame(b"news")
        assert other.read(len(message)) == message
    port.guard.close()


def test_a_connection_with_only_heartbeats_is_renewed_without_a_warning(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "UNCHECKED_BYTES_MAX", 1_000)
    monkeypatch.setattr(limits, "PARTIAL_MESSAGE_BYTES_MAX", 1_000)
    monkeypatch.setattr(limits, "HEARTBEAT_BYTES_S", 10**9)
    with port.peer() as peer:
        port.send_until_closed(peer, b"\x04\x07\x04PING\0\0" * 10)
    assert (port.counts["connections_renewed"], port.counts.texts) == (1, [])


# --- connections that stay open --------------------------------------------------------------------------------------


def test_the_largest_message_is_accepted_even_if_it_arrives_slowly(port: GuardedPort) -> None:
    message = zmtp_frame(bytes(limits.SOCKET_MESSAGE_BYTES_MAX))
    with port.peer() as peer:
        for _ in range(2):
            for offset in range(0, len(message), 50_000):
                peer.send(message[offset : offset + 50_000])
                if offset + 50_000 < len(message):
                    assert port.turn() == []
            [[_, body]] = until(port.turn, "the message", interval=0.001)
            assert len(body) == limits.SOCKET_MESSAGE_BYTES_MAX
        assert port.counts.texts == []


@pytest.mark.slow
@pytest.mark.parametrize("size", mostly_slow([100, 100_000, 2_000_000]))
def test_a_connection_with_many_whole_messages_is_not_closed(port: GuardedPort, size: int) -> None:
    """The guard runs after every message, so any bad timing would be hit."""
    messages = [zmtp_frame(struct.pack(">I", number) + bytes(size)) for number in range(50_000_000 // (size + 4_900))]
    with port.peer() as peer:
        sender = send_in_background(peer, *messages)
        received = 0
        suspected = False
        while received < len(messages):
            assert port.socket.poll(30_000), port.counts.texts
            for frames in itertools.islice(port.guard.iter_messages(), 1):
                assert struct.unpack(">I", frames[-1][:4]) == (received,), "nothing is lost, and nothing out of order"
                received += 1
            port.guard.check()
            suspected |= bool(len(port.guard._suspects))
        sender.join()
        assert suspected, "the guard had reason to inspect it"
        assert port.counts.texts == []


@pytest.mark.deep
@pytest.mark.parametrize("size", mostly_deep([1_000, 1_000_000]))
def test_a_connection_that_sends_while_the_reader_is_paused_is_not_closed(port: GuardedPort, size: int) -> None:
    """After a pause the guard checks before it reads, and must not count buffered data against the sender."""
    messages = [
        zmtp_frame(zlib.crc32(b"%d" % number).to_bytes(4) + bytes(size)) for number in range(50_000_000 // size)
    ]
    with port.peer() as peer:
        sender = send_in_background(peer, *messages)
        totals = [0]

        def is_blocked() -> bool:
            for _ in range(50):
                port.guard.check()
            totals.append(sum(connection.received for connection in port.guard._connections.values()))
            return len(totals) > 10 and totals[-10] == totals[-1] > limits.UNCHECKED_BYTES_MAX

        until(is_blocked, "the sender to block or finish")
        assert len(port.guard._suspects) == 1
        received = [frames[-1][:4] for frames in port.guard.iter_messages()]
        while len(received) < len(messages):
            assert port.socket.poll(30_000), port.counts.texts
            received += [frames[-1][:4] for frames in port.guard.iter_messages()]
            port.guard.check()
        assert received == [zlib.crc32(b"%d" % number).to_bytes(4) for number in range(len(messages))]
        sender.join()
        assert port.counts.texts == []


def test_data_that_zeromq_has_not_read_does_not_make_a_connection_suspect(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a pause the kernel buffers are full, and ZeroMQ's threads do not all resume at once."""
    unread = [limits.PARTIAL_MESSAGE_BYTES_MAX * 10]
    monkeypatch.setattr(guard_module, "_get_kernel_backlog", lambda _: unread[0])
    with port.peer() as peer:
        for _ in range(100):
            peer.send(PART)
            port.turn()
        until(
            lambda: port.turn() is not None and port.guard._fds_to_recheck,
            "the connection to become suspect",
            interval=0.002,
        )
        assert port.counts.texts == []
        unread[0] = 0
        until(lambda: port.turn() is not None and port.counts.texts, "the connection to be closed", interval=0.002)


# --- bookkeeping -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_short_lived_connections_leak_nothing_in_the_guard(port: GuardedPort) -> None:  # P10
    descriptors = len(list(Path("/proc/self/fd").iterdir()))
    for index in range(1_000):
        with RawPeer(port.number) as peer:
            if index % 2:
                peer.handshake(b"DEALER").send(PART * (index % 7))
        if index % 50 == 0:
            port.turn()
    until(
        lambda: port.turn() is not None and port.counts["connections_ended"] == 1_000, "all disconnects", interval=0.002
    )
    assert (port.guard.connection_count, len(port.guard._suspects), port.counts["connections_open"]) == (0, 0, 0)
    port.turn()
    assert port.guard._fds_to_recheck == port.guard._round_robin == []
    # one more is the epoll descriptor of the guard; ZeroMQ reports the end of a connection before it closes it
    until(lambda: len(list(Path("/proc/self/fd").iterdir())) <= descriptors + 1, "the descriptors to be closed")


def test_a_descriptor_that_now_belongs_to_another_file_is_forgotten_and_not_closed(port: GuardedPort) -> None:
    with port.peer():
        read, write = os.pipe()
        mine, other = socketlib.socketpair()
        with (
            socketlib.create_server(("127.0.0.1", 0)) as server,
            socketlib.create_connection(server.getsockname()) as outgoing,
        ):
            for number in (read, mine.fileno(), outgoing.fileno()):
                port.guard._track(number)
            remote, _ = server.accept()
            remote.sendall(bytes(300_000))
            remote.sendall(bytes(300_000))
            until(
                lambda: port.guard.check() and port.guard.connection_count == 2,
                "the two other descriptors to be dropped",
            )
            connection = port.guard._connections[outgoing.fileno()]
            port.guard._drop_oversized(outgoing.fileno(), connection, "messages_endless")
            assert port.guard.connection_count == 1, "a connection that is not to this port"
            remote.sendall(b"still open")
            remote.close()
            data = b""
            while chunk := outgoing.recv(65_536):
                data += chunk
            assert data.endswith(b"still open")
        os.write(write, b"x")
        assert os.read(read, 1) == b"x"
        other.send(b"x")
        assert mine.recv(1) == b"x"
        for number in (read, write):
            os.close(number)
        mine.close()
        other.close()
        assert port.counts.texts == []


# --- check frequency -------------------------------------------------------------------------------------------------


def test_checks_are_frequent_while_a_suspect_connection_sends(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "thread_time_ns", lambda: 0)
    with port.peer() as peer:
        assert port.guard.check() == CHECK_MS
        peer.send(PART * 4)
        until(lambda: port.guard.check() == CHECK_SUSPECT_MS, "the data", interval=0.001)
        until(lambda: port.guard.check() == CHECK_MS, "the peer to pause", interval=0.001)
        assert len(port.guard._suspects)


def test_long_checks_run_less_often(port: GuardedPort, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = iter(range(0, 10**12, 10_000_000))  # each check takes 10 ms
    monkeypatch.setattr(time, "thread_time_ns", lambda: next(clock))
    assert port.guard.check() == 500


def test_long_checks_are_frequent_enough_while_a_suspect_connection_sends(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = iter(range(0, 10**12, 10_000_000))
    with port.peer() as peer:
        monkeypatch.setattr(time, "thread_time_ns", lambda: next(clock))
        peer.send(PART * 4)
        until(lambda: port.guard.check() == 50, "the data", interval=0.001)


def test_without_suspects_messages_are_read_normally(port: GuardedPort, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IngressGuard, "_inspect", None)
    with port.peer() as peer:
        peer.send(zmtp_frame(b"hello") * 3)
        count = 0
        while count < 3:
            count += len(until(port.turn, "three messages", interval=0.002))


# --- unread messages -------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize("body", [b"", b"a usual request, " * 10], ids=["empty", "usual"])
def test_a_connection_that_sends_much_more_than_is_read_is_closed(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch, body: bytes
) -> None:  # P10, P11
    monkeypatch.setattr(limits, "UNREAD_MEMORY_MAX", 16 * 1024 * 1024)
    with port.peer() as peer, port.peer() as other:
        data, sent = zmtp_frame(body) * 10_000, 0
        while peer.send(data):  # in lockstep: a sender thread would get millions ahead if this one stalled
            sent += len(data)
            assert sent < 4 * limits.UNREAD_MEMORY_MAX, "the connection is not closed"
            port.turn()
        assert port.counts["connections_flooding"] == 1
        assert "still unread" in port.counts.texts[0]
        assert sent > guard_module.BACKLOG_BYTES
        assert port.guard._admission._blocked, "nobody can connect and send as much again"
        other.send(zmtp_frame(b"still served"))
        until(lambda: any(b"still served" in frames for frames in port.turn()), "the other's message", interval=0)
        while port.turn():  # a million messages, which a slow machine cannot read within any fixed time
            pass
        until(lambda: port.turn() == [] and not port.guard._admission._blocked, "the port to be drained", interval=0)
    with port.peer() as late:
        late.send(zmtp_frame(b"admitted"))
        assert until(port.turn, "its message", interval=0.002)[0][1:] == [b"admitted"]


def test_port_is_shut_even_if_a_connection_closes_concurrently(
    port: GuardedPort, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    """An exception in the gateway's thread would stop the node."""
    with port.peer() as peer, socketlib.socket() as ended:
        [(number, accepted)] = [
            (descriptor, socketlib.socket(fileno=os.dup(other.fileno())))
            for descriptor, other in iter_connections(port.guard.socket.addresses)
        ]
        monkeypatch.setattr(guard_module, "iter_connections", lambda _: [(0, ended), (number, accepted)])
        port.guard.block_port()
        assert peer.is_closed()
        accepted.close()


def test_unread_port_is_shut_when_its_backlog_exceeds_the_limit(
    port: GuardedPort, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "HUNG_ROLE_BYTES_MAX", 1_000_000)
    other_port = GuardedPort(context, f"tcp://127.0.0.1:{free_port()}")
    watchdog = IngressWatchdog([port.guard, other_port.guard])
    with port.peer() as peer, other_port.peer() as other:
        for _ in range(3):
            watchdog.check()
            other_port.turn()
        peer.send(zmtp_frame(bytes(400_000)))
        other.send(zmtp_frame(bytes(400_000)) * 5)
        until(lambda: watchdog.check() and sum(watchdog._backlog.values()) > 400_000, "the first message to be counted")
        assert port.counts.texts == []
        peer.send(zmtp_frame(bytes(400_000)) * 2)
        until(
            lambda: other_port.turn() is not None and watchdog.check() and port.counts["ports_shut"],
            "the port to be shut",
        )
        assert peer.is_closed()
        assert port.guard._admission._blocked
        assert other_port.counts.texts == []
        until(lambda: port.turn() == [] and not port.guard._admission._blocked, "the port to be read again")
        other.send(zmtp_frame(b"still served"))
        until(lambda: any(b"still served" in frames for frames in other_port.turn()), "the other port's message")
    with port.peer() as late:
        late.send(zmtp_frame(b"admitted"))
        assert until(port.turn, "its message", interval=0.002)[0][1:] == [b"admitted"]
    other_port.guard.close()


@pytest.mark.slow
def test_a_port_is_shut_even_if_its_descriptors_cannot_be_listed(port, monkeypatch, tmp_path):  # P10
    monkeypatch.setattr("lessor.transport.descriptors.FD_DIRECTORIES", [tmp_path / "missing"])
    with port.peer() as peer:
        port.guard.block_port()
        assert peer.is_closed()


def test_a_connection_that_predates_the_guard_is_guarded(context: Context, endpoint: str) -> None:
    """A node binds its ports before it loads its data, and its clients reconnect at once."""
    with bind_router(context, endpoint) as socket, RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"DEALER")
        guard = IngressGuard(socket, FakeCounters())
        try:
            assert guard.connection_count == 1
            peer.close()
            until(lambda: guard.check() and not guard.connection_count, "the disconnect")
        finally:
            guard.close()
