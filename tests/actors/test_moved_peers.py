"""Peers whose host names get other addresses, as containers do when they start again, or that refused this node."""

from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
import zmq

from lessor.actors.links import FOLLOW_LOST_MS, FOLLOW_MS, Links
from lessor.core.effects import Role
from lessor.core.endpoints import of_role
from lessor.transport import resolver
from lessor.transport.sockets import Context, Socket, receive, router

from ..support.sockets import encrypted, free_endpoints, make_context
from ..support.waiting import until
from .node_links import make_links

PEER = "node2.invalid"


@dataclass
class Moving:
    """The links of node 1 to node 2, whose name has these addresses."""

    context: Context
    links: Links
    number: str
    known: dict[str, list[str]] = field(default_factory=dict)

    def listen(self, address: str, role: Role) -> Socket:
        return router(self.context, of_role(f"tcp://{address}:{self.number}", role))

    def reach(self, port: Socket, role: Role) -> None:
        until(lambda: self.links.send_hello(role) and receive(port), "the peer", every=0.002)


@pytest.fixture
def moving(monkeypatch: pytest.MonkeyPatch) -> Iterator[Moving]:
    with make_context() as context:
        endpoints = free_endpoints(1)
        number = endpoints[1].rpartition(":")[2]
        endpoints[2] = f"tcp://{PEER}:{number}"
        links = make_links(context, endpoints, [])
        moving = Moving(context, links, number)
        monkeypatch.setattr(resolver, "addresses_of", lambda name: moving.known.get(name, []))
        monkeypatch.setattr(resolver, "_hosts", {})
        yield moving


def test_a_peer_is_found_again_after_another_node_has_taken_its_address(moving: Moving) -> None:
    """ZeroMQ connects to the former address by itself, and all looks well."""
    moving.known[PEER] = ["127.0.0.2"]
    before = moving.listen("127.0.0.2", Role.ACCEPTOR)
    moving.reach(before, Role.ACCEPTOR)
    moving.known.clear()  # the container has ended
    before.close()
    until(lambda: not moving.links.send_hello(Role.ACCEPTOR), "the end of the connection", every=0)
    moving.reach(moving.listen("127.0.0.2", Role.ACCEPTOR), Role.ACCEPTOR)  # the other node
    moving.known[PEER] = ["127.0.0.3"]
    moving.reach(moving.listen("127.0.0.3", Role.ACCEPTOR), Role.ACCEPTOR)


def test_a_peer_is_found_again_though_the_resolver_gives_an_old_answer_for_a_while(
    moving: Moving, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "DOUBT_S", 0.0)
    moving.known[PEER] = ["127.0.0.2"]
    moving.reach(moving.listen("127.0.0.2", Role.ACCEPTOR), Role.ACCEPTOR)
    host = resolver.host(PEER)
    begun = host.begun
    until(lambda: moving.links.follow() and host.found_by > begun + 1, "the old answer", every=0.002)
    moving.known[PEER] = ["127.0.0.3"]
    moving.reach(moving.listen("127.0.0.3", Role.ACCEPTOR), Role.ACCEPTOR)


def test_a_peer_is_followed_to_its_new_address_though_nothing_is_sent(moving: Moving) -> None:
    """The first answer of an acceptor to a new leader cannot wait for that."""
    moving.links.connect(Role.LEARNER)
    for address in ("127.0.0.2", "127.0.0.3"):
        moving.known[PEER] = [address]
        port = moving.listen(address, Role.LEARNER)
        until(lambda: moving.links.follow() == FOLLOW_MS, "the connection", every=0.002)
        moving.reach(port, Role.LEARNER)
        port.close()
        until(lambda: moving.links.follow() == FOLLOW_LOST_MS, "the end of the connection", every=0.002)


def test_a_peer_that_refused_this_node_is_reached_later() -> None:
    """As one that was started with keys by mistake. ZeroMQ gives such a connection up."""
    endpoints = free_endpoints(2)
    at = of_role(endpoints[2], Role.LEARNER)
    with make_context() as context:
        links = make_links(context, endpoints, [])
        with make_context() as of_the_peer:
            encrypted(of_the_peer.socket(zmq.ROUTER), at)
            links.connect(Role.LEARNER)
            handshakes = links.remote(endpoints[2], Role.LEARNER).socket.handshakes
            until(lambda: links.follow() and handshakes.refusal, "the refusal")
        port = router(context, at)
        until(lambda: links.follow() and links.send_hello(Role.LEARNER) and receive(port), "the peer")
        links.close()
