"""Reconnecting to peers whose address changes, as a restarted container's does, or that rejected this node."""

from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
import zmq

from lessor.actors.links import MAINTENANCE_DISCONNECTED_MS, MAINTENANCE_MS, Links
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.transport import resolver
from lessor.transport.sockets import Context, Socket, bind_router, receive

from ..support.platforms import needs_linux
from ..support.sockets import bind_encrypted, free_endpoints, make_context
from ..support.waiting import until
from .node_links import make_links

PEER = "node2.invalid"


@dataclass
class MovingPeer:
    """Node 1's links to node 2, whose host name resolves through `records`."""

    context: Context
    links: Links
    base_port: str
    records: dict[str, list[str]] = field(default_factory=dict)

    def listen(self, address: str, role: Role) -> Socket:
        return bind_router(self.context, for_role(f"tcp://{address}:{self.base_port}", role))

    def reach(self, port: Socket, role: Role) -> None:
        until(lambda: self.links.send_hello(role) and receive(port), "the peer", interval=0.002)


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> Iterator[MovingPeer]:
    with make_context() as context:
        endpoints = free_endpoints(1)
        base_port = endpoints[1].rpartition(":")[2]
        endpoints[2] = f"tcp://{PEER}:{base_port}"
        links = make_links(context, endpoints, [])
        peer = MovingPeer(context, links, base_port)
        monkeypatch.setattr(resolver, "resolve_host", lambda name: peer.records.get(name, []))
        monkeypatch.setattr(resolver, "_hosts", {})
        yield peer


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_peer_is_found_again_after_another_node_has_taken_its_address(peer: MovingPeer) -> None:
    """ZeroMQ reconnects to the old address on its own, so the link appears healthy."""
    peer.records[PEER] = ["127.0.0.2"]
    old_port = peer.listen("127.0.0.2", Role.ACCEPTOR)
    peer.reach(old_port, Role.ACCEPTOR)
    peer.records.clear()  # the container has exited
    old_port.close()
    until(lambda: not peer.links.send_hello(Role.ACCEPTOR), "the end of the connection", interval=0)
    peer.reach(peer.listen("127.0.0.2", Role.ACCEPTOR), Role.ACCEPTOR)  # the other node
    peer.records[PEER] = ["127.0.0.3"]
    peer.reach(peer.listen("127.0.0.3", Role.ACCEPTOR), Role.ACCEPTOR)


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_peer_is_found_despite_stale_dns_responses(peer: MovingPeer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "REVALIDATE_S", 0.0)
    peer.records[PEER] = ["127.0.0.2"]
    peer.reach(peer.listen("127.0.0.2", Role.ACCEPTOR), Role.ACCEPTOR)
    host = resolver.get_host(PEER)
    started = host.lookups_started
    until(
        lambda: peer.links.maintain_connections() and host.cached_sequence > started + 1,
        "the old response",
        interval=0.002,
    )
    peer.records[PEER] = ["127.0.0.3"]
    peer.reach(peer.listen("127.0.0.3", Role.ACCEPTOR), Role.ACCEPTOR)


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_idle_link_follows_a_peer_to_its_new_address(peer: MovingPeer) -> None:
    """An acceptor's first response to a new leader cannot wait for a reconnect."""
    peer.links.connect(Role.LEARNER)
    for address in ("127.0.0.2", "127.0.0.3"):
        peer.records[PEER] = [address]
        port = peer.listen(address, Role.LEARNER)
        until(lambda: peer.links.maintain_connections() == MAINTENANCE_MS, "the connection", interval=0.002)
        peer.reach(port, Role.LEARNER)
        port.close()
        until(
            lambda: peer.links.maintain_connections() == MAINTENANCE_DISCONNECTED_MS,
            "the end of the connection",
            interval=0.002,
        )


def test_a_peer_that_refused_this_node_is_reached_later() -> None:
    """For example, one started with keys by mistake. ZeroMQ does not retry such a connection."""
    endpoints = free_endpoints(2)
    endpoint = for_role(endpoints[2], Role.LEARNER)
    with make_context() as context:
        links = make_links(context, endpoints, [])
        with make_context() as peer_context:
            bind_encrypted(peer_context.socket(zmq.ROUTER), endpoint)
            links.connect(Role.LEARNER)
            handshakes = links.get_remote(endpoints[2], Role.LEARNER).socket.handshakes
            until(lambda: links.maintain_connections() and handshakes.refusal, "the refusal")
        port = bind_router(context, endpoint)
        until(lambda: links.maintain_connections() and links.send_hello(Role.LEARNER) and receive(port), "the peer")
        links.close()
