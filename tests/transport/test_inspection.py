"""A node finds its own connections, which it needs in order to close those that flood it or have lost their rights."""

import pytest

from lessor.transport.ingress.inspection import iter_connections
from lessor.transport.ports import expand_wildcard
from lessor.transport.sockets import bind_router

from ..support.platforms import needs_linux
from ..support.sockets import HOST, RawPeer, free_port, make_context


@needs_linux("/proc")
@pytest.mark.parametrize("host", [HOST, "0.0.0.0", "*"])
def test_a_connection_is_found_whatever_its_port_listens_on(host: str) -> None:
    port = free_port()
    endpoint = f"tcp://{expand_wildcard(host)}:{port}"
    with make_context() as context, bind_router(context, endpoint) as router, RawPeer(port) as peer:
        peer.handshake(b"DEALER")
        found = [connection.getpeername()[1] for _, connection in iter_connections(router.addresses)]
        assert found == [peer.socket.getsockname()[1]]
