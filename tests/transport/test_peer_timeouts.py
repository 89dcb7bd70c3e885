"""Connections between nodes time out and reconnect quickly, since an election may depend on them."""

import socket as socketlib
from contextlib import ExitStack

import pytest
import zmq

from lessor.transport import sockets
from lessor.transport.ingress.inspection import iter_connections
from lessor.transport.sockets import Context, connect_dealer, connect_monitored_dealer

from ..support.platforms import needs_linux
from ..support.sockets import HOST
from ..support.waiting import until
from .monitors import wait_for

pytestmark = needs_linux("its TCP options")


@pytest.mark.slow
def test_peer_connections_have_their_own_connect_timeout(context: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "CONNECT_TIMEOUT_MS", 600_000)
    with socketlib.create_server((HOST, 0), backlog=0) as server, ExitStack() as backlog:
        for _ in range(4):  # once the accept queue is full, the kernel drops further SYNs
            early = backlog.enter_context(socketlib.socket())
            early.setblocking(False)
            early.connect_ex(server.getsockname())
        _, monitor = connect_monitored_dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}", between_nodes=True)
        wait_for(monitor, zmq.EVENT_CLOSED)


@pytest.mark.parametrize(
    ("between_nodes", "timeout_ms"), [(True, sockets.PEER_ACK_TIMEOUT_MS), (False, sockets.DEAD_PEER_TIMEOUT_S * 1_000)]
)
def test_peer_connections_have_a_shorter_tcp_timeout_than_clients(
    context: Context, *, between_nodes: bool, timeout_ms: int
) -> None:
    with socketlib.create_server((HOST, 0)) as server:
        connect_dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}", between_nodes=between_nodes)
        accepted, (_, port) = server.accept()

        def user_timeouts() -> list[int]:
            return [
                connection.getsockopt(socketlib.IPPROTO_TCP, socketlib.TCP_USER_TIMEOUT)
                for _, connection in iter_connections([("::", port)])
            ]

        until(lambda: user_timeouts() == [timeout_ms], "the option to be set")
        accepted.close()
