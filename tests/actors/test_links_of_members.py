"""The links follow the members when they change. tests/core/test_admission.py has the rules that they go by."""

from types import SimpleNamespace

import pytest

from lessor.actors.links import FORMER_S
from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Direct, Role, Send
from lessor.core.paxos.admission import JOINING
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import Accepted, FetchSnapshot, Heartbeat, Membership, SnapshotChunk
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import Sender, decode_peer_packet, encode_peer_packet
from lessor.transport.sockets import Socket, receive

from ..support.waiting import until
from .node_links import CLUSTER, KNOWN, ME, OTHER, PEER, NodeLinks, listen, make_links

HEARTBEAT = Heartbeat(Ballot(9, ME), 1)


def admit(node1: NodeLinks, *voters: Voter) -> None:
    """Let the log change the members."""
    voters = (Voter(ME, node1.endpoints[ME], 11), *voters)
    node1.links.admission.change_members(Membership(1, tuple(voter.node for voter in voters), True, voters))


def received(port: Socket) -> list[object]:
    [frames] = until(lambda: receive(port), "a packet", every=0.002)
    return decode_peer_packet(frames[-1])[1]


def test_former_members_are_told_and_then_their_connections_are_closed(
    node1: NodeLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    monkeypatch.setattr("lessor.actors.links.time", SimpleNamespace(monotonic=lambda: now[0]))
    ports = {node: listen(node1, node, Role.PROPOSER) for node in (PEER, OTHER)}
    kept, former = node1.remote(PEER, Role.PROPOSER), node1.remote(OTHER, Role.PROPOSER)
    admit(node1, Voter(PEER, node1.endpoints[PEER]))
    node1.links.send_all([Send(Address(node, Role.PROPOSER), HEARTBEAT) for node in (PEER, OTHER)])
    assert [received(port) for port in ports.values()] == [[HEARTBEAT], [HEARTBEAT]]
    now[0] += FORMER_S
    node1.links.follow()
    assert former.socket.closed
    assert node1.remote(PEER, Role.PROPOSER) is kept
    assert set(node1.links.routes) == {PEER}


def test_a_message_goes_to_the_stored_address_and_to_that_in_the_options(node1: NodeLinks) -> None:
    configured, stored = (listen(node1, node, Role.PROPOSER) for node in (PEER, OTHER))
    admit(node1, Voter(PEER, node1.endpoints[OTHER]))
    node1.links.send_all([Send(Direct(node1.endpoints[OTHER], Role.PROPOSER), Heartbeat(Ballot(8, ME), 0))])
    assert received(stored) == [Heartbeat(Ballot(8, ME), 0)]
    node1.links.send_all([Send(Address(PEER, Role.PROPOSER), HEARTBEAT)])
    assert received(stored) == received(configured) == [HEARTBEAT]


def test_a_node_that_joins_hides_its_incarnation_until_a_member_has_called_it(node1: NodeLinks) -> None:
    """A peer of the first release would store it if it has never met the present node 1, and then refuse that one."""
    node1.links = make_links(node1.context, node1.endpoints, [], joined=True)
    port = listen(node1, PEER, Role.LEARNER)

    def shown() -> int:
        until(lambda: PEER in node1.links.send_hello(Role.LEARNER), "the connection", every=0.002)
        frames = until(lambda: receive(port), "a hello", every=0.002)[-1]
        return decode_peer_packet(frames[-1])[0].incarnation

    assert shown() == 0
    assert node1.links.admission.bind(5)
    assert shown() == node1.links.sender.incarnation
    node1.links.close()


def test_a_new_node_stores_its_cluster_before_it_copies_anything_and_serves_nobody(node1: NodeLinks) -> None:
    node1.links = make_links(node1.context, node1.endpoints, [], joined=True)
    assert node1.links.admission.bind(5)

    def hears(message: object, cluster: int = 5) -> bool:
        packet = encode_peer_packet(Sender(CLUSTER, OTHER, KNOWN[OTHER]), [message])
        return node1.deliver(Role.LEARNER, [encode_header(Header(cluster)), packet]) == [message]

    chunk = SnapshotChunk(OTHER, 7, 0, 3, b"abc")
    assert hears(Accepted(Ballot(1, PEER), OTHER, 1))
    assert not hears(FetchSnapshot(OTHER, 0, 0))
    assert not hears(chunk, 6)
    assert node1.links.roster == {}
    assert hears(chunk)
    assert node1.links.roster == {JOINING: 5}
