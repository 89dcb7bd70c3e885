"""The proxy network of a test cluster, between plain TCP sockets: what passes, what waits, what breaks."""

import errno
import socket
import sys
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from lessor.core.effects import Role
from lessor.core.endpoints import for_role, parse
from lessor.testing.network import CLIENTS, LINGER_RESET, Network
from lessor.transport import ports

from ..support.sockets import free_port

HOST = "127.0.0.1"


@dataclass
class Two:
    """Two nodes. The second one is a plain TCP server."""

    network: Network
    server: socket.socket

    def call(self, source: int = CLIENTS) -> tuple[socket.socket, socket.socket]:
        """Return both ends of a new connection from a party to the second node."""
        near = socket.create_connection(self.address(source), timeout=60)
        far, _ = self.server.accept()
        far.settimeout(60)
        return near, far

    def address(self, source: int = CLIENTS) -> tuple[str, int]:
        role = Role.GATEWAY if source == CLIENTS else Role.ACCEPTOR
        return parse(for_role(self.network.endpoint(source, 2), role))


@pytest.fixture(params=[CLIENTS, 1], ids=["a client", "a peer"])
def source(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture
def two(source: int) -> Iterator[Two]:
    base = free_port()
    port = base + (Role.GATEWAY if source == CLIENTS else Role.ACCEPTOR)
    network = Network([1, 2])
    with socket.create_server((HOST, port)) as server:
        server.settimeout(60)
        network.up(2, base)
        yield Two(network, server)
        network.close()


def read(end: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        piece = end.recv(size - len(data))
        assert piece, "the connection was closed"
        data += piece
    return bytes(data)


def receives_nothing(end: socket.socket) -> bool:
    """Return whether nothing arrives for a moment. On a slow machine this can miss an error, but not invent one."""
    end.settimeout(0.05)
    try:
        end.recv(1)
    except TimeoutError:
        return True
    else:
        return False
    finally:
        end.settimeout(60)


def test_bytes_and_the_end_of_a_connection_pass_in_both_directions(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        near.sendall(b"ask")
        assert read(far, 3) == b"ask"
        far.sendall(b"answer")
        far.close()
        assert read(near, 6) == b"answer"
        assert near.recv(1) == b""


def test_a_node_that_is_down_keeps_its_ports_and_refuses_connections(two: Two, source: int) -> None:
    _, base = parse(two.network.endpoint(source, 2))
    near, far = two.call(source)
    with near, far:
        two.network.down(2)
        with pytest.raises(ConnectionRefusedError):
            two.call(source)
        assert near.recv(1) == b"", "its connections have ended"
        assert far.recv(1) == b""
    if sys.platform == "linux":
        with socket.socket() as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with pytest.raises(OSError, match="in use"):
                other.bind(two.address(source))
    else:
        assert ports._reserve(base) is None
    two.network.up(2, two.server.getsockname()[1] - (Role.GATEWAY if source == CLIENTS else Role.ACCEPTOR))
    assert parse(two.network.endpoint(source, 2)) == (HOST, base), "under the same address"
    near, far = two.call(source)
    with near, far:
        near.sendall(b"back")
        assert read(far, 4) == b"back"


def test_the_end_of_a_node_also_breaks_its_outgoing_connections(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        two.network.down(1)
        if source == 1:
            assert far.recv(1) == b""
        else:
            near.sendall(b"alive")
            assert read(far, 5) == b"alive"


def test_a_blocked_direction_holds_messages_back_until_it_is_healed(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        two.network.block([(source, 2)])
        near.sendall(b"held ")
        far.sendall(b"heard")
        assert read(near, 5) == b"heard"
        assert receives_nothing(far)
        near.sendall(b"back")
        two.network.heal()
        assert read(far, 9) == b"held back"


@pytest.mark.slow
def test_a_connection_through_a_blocked_network_is_accepted_but_unresponsive(two: Two, source: int) -> None:
    two.network.block([(source, 2), (2, source)])
    near, far = two.call(source)
    with near, far:
        near.sendall(b"hello")
        assert receives_nothing(far)
        far.sendall(b"hello")
        assert receives_nothing(near)
        two.network.heal()
        assert read(far, 5) == read(near, 5) == b"hello"


@pytest.mark.slow
def test_a_paused_node_stays_unresponsive_when_the_network_heals(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        two.network.pause(2)
        two.network.heal()
        near.sendall(b"hello")
        far.sendall(b"hello")
        assert receives_nothing(near)
        assert receives_nothing(far)
        two.network.resume(2)
        assert read(far, 5) == read(near, 5) == b"hello"


def test_the_end_of_a_connection_arrives_after_a_block(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        two.network.block([(source, 2), (2, source)])
        near.sendall(b"last words")
        near.close()
        assert receives_nothing(far)
        two.network.heal()
        assert read(far, 10) == b"last words"
        assert far.recv(1) == b""


@pytest.mark.slow
def test_a_slow_reader_slows_the_sender_and_misses_nothing(two: Two, source: int) -> None:
    near, far = two.call(source)
    piece = (
        bytes(range(251)) * 261
    )  # its length shares no factor with the sizes of buffers, so a lost or repeated buffer is noticed
    sent = 0
    with near, far:
        near.settimeout(0.2)
        try:
            while True:
                sent += near.send(piece[sent % len(piece) :])
        except TimeoutError:
            pass
        assert read(far, sent) == (piece * (sent // len(piece) + 1))[:sent]
        near.settimeout(60)
        near.sendall(b"end")
        assert read(far, 3) == b"end"


def test_a_server_that_does_not_listen_breaks_the_connection(two: Two, source: int) -> None:
    two.server.close()
    try:
        with socket.create_connection(two.address(source), timeout=60) as near:
            assert near.recv(1) == b""
    except ConnectionResetError:
        pass


def test_a_closed_network_releases_its_ports(two: Two, source: int) -> None:
    near, far = two.call(source)
    with near, far:
        two.network.close()
        two.network.close()
        assert far.recv(1) == b""
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(two.address(source))
            probe.listen()
        with pytest.raises(Exception, match="the cluster is closed"):
            two.network.heal()


def test_a_connection_that_is_reset_before_it_is_accepted_leaks_nothing(two: Two, source: int, caplog) -> None:
    def connect_and_reset() -> None:
        with socket.create_connection(two.address(source), timeout=60) as near:
            near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)

    two.network._run_task(connect_and_reset)  # the proxy cannot accept meanwhile
    for end in two.call(source):
        end.close()
    assert not caplog.records


def test_a_failure_to_forward_is_logged_once(two: Two, source: int, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("lessor.testing.network.ProxyConnection", fail)
    for _ in range(3):
        with socket.create_connection(two.address(source), timeout=60) as near:
            assert near.recv(1) == b""
    assert caplog.text.count("cannot forward connections to node 2: [Errno 24] Too many open files") == 1
