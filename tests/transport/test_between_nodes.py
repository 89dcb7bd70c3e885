"""Connections between nodes are made anew soon: an election may wait for them."""

import socket as kernel
import sys
from contextlib import ExitStack

import pytest
import zmq

from lessor.transport import sockets
from lessor.transport.ingress.inspection import connections_at
from lessor.transport.sockets import Context, dealer, watched_dealer

from ..support.sockets import HOST
from ..support.waiting import until
from .test_sockets import wait_for

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other kernels have other names for this")


def test_a_node_does_not_wait_long_for_an_answer_to_its_first_packet(
    context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "CONNECT_MS", 600_000)
    with kernel.create_server((HOST, 0), backlog=0) as server, ExitStack() as waiting:
        for _ in range(4):  # as soon as some wait to be accepted, the kernel drops the packets of others
            early = waiting.enter_context(kernel.socket())
            early.setblocking(False)
            early.connect_ex(server.getsockname())
        _, monitor = watched_dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}", between_nodes=True)
        wait_for(monitor, zmq.EVENT_CLOSED)


@pytest.mark.parametrize(
    ("between_nodes", "patience_ms"), [(True, sockets.PEER_CUT_OFF_MS), (False, sockets.PEER_LOST_S * 1_000)]
)
def test_the_kernel_gives_up_a_connection_between_nodes_sooner_than_that_of_a_client(
    context: Context, *, between_nodes: bool, patience_ms: int
) -> None:
    with kernel.create_server((HOST, 0)) as server:
        dealer(context, f"tcp://{HOST}:{server.getsockname()[1]}", between_nodes=between_nodes)
        accepted, (_, port) = server.accept()

        def told() -> list[int]:
            return [own.getsockopt(kernel.IPPROTO_TCP, kernel.TCP_USER_TIMEOUT) for _, own in connections_at(port)]

        until(lambda: told() == [patience_ms], "the option to be set")
        accepted.close()
