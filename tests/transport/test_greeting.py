"""Every port hangs up on a connection that lacks ZeroMQ's greeting, such as a web page's HTTP request."""

import logging
import socket
from contextlib import suppress

import pytest

import lessor
from lessor.core.effects import Role
from lessor.core.endpoints import for_role, parse
from lessor.core.wire.requests import StatusRequest
from lessor.transport.local.directory import LocalDirectory
from lessor.transport.packets import encode_packet
from lessor.transport.sockets import HANDSHAKE_TIMEOUT_MS, bind_publisher, bind_router

from ..support.keyed import Keyed
from ..support.nodes import node_ports, running_node
from ..support.platforms import require_linux
from ..support.waiting import until

PACKET = encode_packet([StatusRequest(1)])
MESSAGE = bytes([len(PACKET) + 1, 0]) + PACKET
OPENINGS = {
    # In ZMTP 1.0, "P" is the length of the first frame, so the request's first 81 bytes pass for an identity.
    "HTTP": b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n\r\n".ljust(81, b"x") + MESSAGE,
    "ZMTP 1.0": b"\1\0" + MESSAGE,
    "ZMTP 2.0 dealer": b"\xff\0\0\0\0\0\0\0\1\x7f\1\5\0\0",
    "ZMTP 2.0 subscriber": b"\xff\0\0\0\0\0\0\0\1\x7f\1\2\0\0",
}
GREETING_BYTES = 64


def assert_hangs_up(address):
    """`address` is a port on loopback or the path of a Unix socket."""
    is_port = isinstance(address, int)
    for name, opening in OPENINGS.items():
        with socket.socket(socket.AF_INET if is_port else socket.AF_UNIX) as connection:
            connection.settimeout(6 * HANDSHAKE_TIMEOUT_MS / 1000)  # a port that accepts the peer never hangs up
            connection.connect(("127.0.0.1", address) if is_port else str(address))
            connection.sendall(opening)
            received = b""
            with suppress(ConnectionError):
                while part := connection.recv(4096):
                    received += part
                    assert len(received) <= GREETING_BYTES, f"{address} responded to {name}"


@pytest.mark.parametrize("bind", [bind_router, bind_publisher])
def test_a_bound_socket_receives_nothing_without_a_greeting(context, endpoint, bind):
    with bind(context, endpoint) as port:
        assert_hangs_up(parse(endpoint)[1])
        assert not port.poll(0)


@pytest.mark.slow
def test_all_ports_of_nodes_with_and_without_keys_in_one_process():
    with running_node(secure=True) as first, running_node() as keyless, running_node(secure=True) as last:
        for node in (first, keyless, last):
            for port in node_ports(node.endpoints):
                assert_hangs_up(port)
            with (
                lessor.connect(node.endpoints, key=node.key) as client,
                client.watch("job", since=client.revision()) as watch,
                client.lock("job"),
            ):
                assert watch.next(timeout=60).kind == "granted"


@pytest.mark.slow
def test_all_ports_of_a_test_cluster():
    with lessor.testing.Cluster(3) as cluster:
        assert cluster.client().try_acquire("job")
        for node, handle in cluster._launcher.handles.items():
            proxies = [parse(for_role(cluster.endpoint_of(node), role))[1] for role in (Role.GATEWAY, Role.FEED)]
            for port in (*node_ports(handle.endpoint), *proxies):
                assert_hangs_up(port)


@pytest.mark.slow
@pytest.mark.parametrize("has_sockets", [True, False], ids=["sockets", "loopback"])
def test_all_ports_of_a_local_directory(tmp_path, monkeypatch, has_sockets):
    require_linux("Unix sockets")
    directory = LocalDirectory(tmp_path / "locks")
    if not has_sockets:
        (directory.sockets / "gateway").mkdir(parents=True)  # no socket can be made here
    try:
        with lessor.connect(f"local:{directory.path}") as client, client.lock("job"):
            monkeypatch.chdir(directory.sockets)  # the whole path may be too long for a socket's address
            names = [path.name for path in directory.sockets.iterdir() if path.is_socket()]
            addresses = names if has_sockets else node_ports(directory.read_record().endpoint)
            assert addresses
            for address in addresses:
                assert_hangs_up(address)
    finally:
        directory.stop()


@pytest.mark.slow
@pytest.mark.parametrize("has_keys", [False, True])
def test_a_health_check_is_counted_but_not_logged(tmp_path, caplog, has_keys):
    cluster = Keyed(tmp_path, 1)
    cluster.keys = cluster.keys if has_keys else None
    cluster.start()
    try:
        with caplog.at_level(logging.INFO):
            socket.create_connection(parse(cluster.connect_to)).close()
            until(lambda: cluster.counted("handshakes_failed"), "the health check is counted")
    finally:
        cluster.stop()
    assert "handshake" not in caplog.text
