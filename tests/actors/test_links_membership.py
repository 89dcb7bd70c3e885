"""Links track membership changes. The rules themselves are tested in tests/core/members/test_peer_policy.py."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lessor.actors.links import STALE_ROUTE_S, STALE_ROUTES_MAX
from lessor.core.ballot import Ballot
from lessor.core.effects import Address, DirectAddress, Role, Send
from lessor.core.members.peer_policy import JOINING, Origin
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import Accepted, FetchSnapshot, Heartbeat, Membership, SnapshotChunk
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import Sender, decode_peer_packet, encode_peer_packet
from lessor.transport.sockets import Socket, receive

from ..support.waiting import until
from .node_links import CLUSTER, INCARNATIONS, ME, OTHER, PEER, NodeLinks, listen, make_links

HEARTBEAT = Heartbeat(Ballot(9, ME), 1)


def admit(node1: NodeLinks, *voters: Voter) -> None:
    """Apply a membership change as if it came from the log."""
    voters = (Voter(ME, node1.endpoints[ME], 11), *voters)
    node1.links.policy.change_members(Membership(1, tuple(voter.node for voter in voters), True, voters))


def receive_messages(port: Socket) -> list[object]:
    [frames] = until(lambda: receive(port), "a packet", interval=0.002)
    return decode_peer_packet(frames[-1])[1]


def test_removed_members_are_notified_before_their_connections_close(
    node1: NodeLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    monkeypatch.setattr("lessor.actors.links.time", SimpleNamespace(monotonic=lambda: now[0]))
    ports = {node: listen(node1, node, Role.PROPOSER) for node in (PEER, OTHER)}
    current, former = node1.remote(PEER, Role.PROPOSER), node1.remote(OTHER, Role.PROPOSER)
    admit(node1, Voter(PEER, node1.endpoints[PEER]))
    node1.links.send_all([Send(Address(node, Role.PROPOSER), HEARTBEAT) for node in (PEER, OTHER)])
    assert [receive_messages(port) for port in ports.values()] == [[HEARTBEAT], [HEARTBEAT]]
    now[0] += STALE_ROUTE_S
    node1.links.maintain_connections()
    assert former.socket.closed
    assert node1.remote(PEER, Role.PROPOSER) is current
    assert set(node1.links.routes) == {PEER}


@pytest.mark.slow
def test_addresses_that_keep_changing_do_not_accumulate(node1: NodeLinks, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every route costs file descriptors, and any hello from a later epoch can announce new addresses (P11)."""
    remotes: list[Mock] = []

    def connect(*_: object) -> Mock:
        remotes.append(Mock())
        return remotes[-1]

    monkeypatch.setattr("lessor.actors.links.RemoteRef", connect)
    links, hello = node1.links, node1.links.peer_state.bootstrapper.hello(PEER, 0)
    links.policy.bind(99)
    for number in range(200):
        origin = Origin(4, 44, 99, epoch=1, addresses=(f"tcp://127.0.0.1:{10 * number + 10}",))
        assert links.policy.receive_hello(origin, hello)
        links.connect(Role.PROPOSER)
    assert sum(not remote.close.called for remote in remotes) <= 3 + STALE_ROUTES_MAX
    assert links.routes[4][0] == origin.addresses[0]
    assert links.routes[PEER] == (node1.endpoints[PEER],)


def test_message_is_sent_to_both_the_stored_and_the_configured_address(node1: NodeLinks) -> None:
    configured, stored = (listen(node1, node, Role.PROPOSER) for node in (PEER, OTHER))
    admit(node1, Voter(PEER, node1.endpoints[OTHER]))
    node1.links.send_all([Send(DirectAddress(node1.endpoints[OTHER], Role.PROPOSER), Heartbeat(Ballot(8, ME), 0))])
    assert receive_messages(stored) == [Heartbeat(Ballot(8, ME), 0)]
    node1.links.send_all([Send(Address(PEER, Role.PROPOSER), HEARTBEAT)])
    assert receive_messages(stored) == receive_messages(configured) == [HEARTBEAT]


def test_a_new_node_stores_its_cluster_before_it_copies_anything(node1: NodeLinks) -> None:
    node1.links = make_links(node1.context, node1.endpoints, [], joined=True)
    assert node1.links.policy.bind(5)

    def is_accepted(message: object, cluster: int = 5) -> bool:
        packet = encode_peer_packet(Sender(CLUSTER, OTHER, INCARNATIONS[OTHER]), [message])
        return node1.deliver(Role.LEARNER, [encode_header(Header(cluster)), packet]) == [message]

    chunk = SnapshotChunk(OTHER, 7, 0, 3, b"abc")
    assert is_accepted(Accepted(Ballot(1, PEER), OTHER, 1))
    assert is_accepted(FetchSnapshot(OTHER, 0, 0)), "once removed, it may be the only node that knows of the change"
    assert not is_accepted(FetchSnapshot(OTHER, 0, 0), cluster=6)
    assert not is_accepted(chunk, 6)
    assert node1.links.roster == {}
    assert is_accepted(chunk)
    assert node1.links.roster == {JOINING: 5}
