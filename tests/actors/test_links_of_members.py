"""The links follow the members when they change, and tell members from nodes that wait to be admitted."""

import pytest

from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.members import Membership
from lessor.core.wire.entries import Voter
from lessor.core.wire.messages import (
    Accepted,
    FetchSnapshot,
    Heartbeat,
)
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import Sender, decode_peer_packet, encode_peer_packet
from lessor.transport.sockets import receive

from ..support.waiting import until
from .node_links import CLUSTER, KNOWN, ME, OTHER, PEER, NodeLinks, Roster, listen

JOINED = 77
ELSEWHERE = "tcp://127.0.0.1:9"


def admit(node1: NodeLinks, *voters: Voter, votes: bool = True) -> None:
    """Let the log change the members."""
    own = Voter(ME, node1.links.endpoints[ME])
    nodes = (ME, *(voter.node for voter in voters))
    node1.links.change_members(Membership(1, nodes, votes, (own, *voters)))


def hears(node1: NodeLinks, sender: Sender, identity: int = 0, *, asks: bool = False, joined: bool = False) -> bool:
    """Whether the learner gets a message of this sender, whose node knows this identity of its cluster."""
    message = FetchSnapshot(sender.node, 0, 0) if asks else Accepted(Ballot(1, PEER), sender.node, 1)
    frames = [encode_header(Header(identity, joined=joined)), encode_peer_packet(sender, [message])]
    return node1.deliver(Role.LEARNER, frames) == [message]


def test_a_new_member_that_does_not_know_the_cluster_yet_is_heard_only_as_the_log_names_it(node1: NodeLinks) -> None:
    """Its --cluster may name other members. An incarnation that was met by chance proves nothing (P11)."""
    node1.links.headers.cluster = lambda: 5
    roster = node1.links.roster
    assert isinstance(roster, Roster)
    newcomer = Sender(CLUSTER + 1, 4, JOINED)
    roster.known[4] = JOINED
    assert not hears(node1, newcomer)
    here = {node: Voter(node, node1.links.endpoints[node]) for node in (PEER, OTHER)}
    admit(node1, *here.values(), Voter(4, ELSEWHERE, JOINED, 1))
    assert hears(node1, newcomer)
    assert hears(node1, newcomer, 5)
    assert not hears(node1, newcomer, 6), "it belongs to another cluster by now"
    assert not hears(node1, Sender(CLUSTER + 1, 4, JOINED + 1))
    assert not hears(node1, Sender(CLUSTER + 1, PEER, KNOWN[PEER])), "a founder has the same --cluster"


@pytest.mark.parametrize("waits", [False, True])
def test_a_new_node_is_not_taken_for_a_member_that_was_never_met(node1: NodeLinks, *, waits: bool) -> None:
    """It would get the log, and could not be admitted any more. And the member would be refused if it came back."""
    node1.links.headers.joined = node1.links._waits = waits
    roster = node1.links.roster
    assert isinstance(roster, Roster)
    del roster.known[OTHER]
    newcomer = Sender(CLUSTER, OTHER, JOINED)
    assert not hears(node1, newcomer, asks=True, joined=True)
    assert hears(node1, Sender(CLUSTER, OTHER, KNOWN[OTHER]), asks=True)
    roster.known[OTHER] = JOINED  # the log has named it
    assert hears(node1, newcomer, asks=True, joined=True)


def test_a_node_that_joins_listens_to_one_cluster_only(node1: NodeLinks) -> None:
    node1.links.headers.joined = True
    member, foreign = Sender(CLUSTER + 1, OTHER, KNOWN[OTHER]), Sender(CLUSTER + 2, PEER, KNOWN[PEER])
    assert not hears(node1, member), "this one does not know its cluster either"
    assert hears(node1, member, 5)
    assert not hears(node1, foreign, 6)
    assert hears(node1, foreign, 5)
    node1.links.headers.cluster = lambda: 5
    assert not hears(node1, foreign), "from now on it is a node like any other"


def test_former_members_are_told_and_then_their_connections_are_closed(node1: NodeLinks) -> None:
    ports = {node: listen(node1, node, Role.PROPOSER) for node in (PEER, OTHER)}
    kept = node1.links.remote(Address(PEER, Role.PROPOSER))
    former = node1.links.remote(Address(OTHER, Role.PROPOSER))
    admit(node1, Voter(PEER, node1.links.endpoints[PEER]), Voter(4, ELSEWHERE, JOINED, 1))
    heartbeat = Heartbeat(Ballot(9, ME), 1)
    node1.links.send_all([Send(Address(node, Role.PROPOSER), heartbeat) for node in (PEER, OTHER)])
    assert former.socket.closed
    for port in ports.values():
        [frames] = until(lambda port=port: receive(port), "the last message", every=0.002)  # type: ignore[misc]
        assert decode_peer_packet(frames[-1])[1] == [heartbeat]
    assert node1.links.remote(Address(PEER, Role.PROPOSER)) is kept
    assert set(node1.links.endpoints) == {ME, PEER, 4}
    assert not hears(node1, Sender(CLUSTER, OTHER, KNOWN[OTHER])), "it is not a member any more"


def test_a_new_node_keeps_to_its_own_endpoints_until_it_is_a_member(node1: NodeLinks) -> None:
    node1.links.headers.joined = True
    before = node1.links.endpoints
    admit(node1, Voter(PEER, ELSEWHERE), votes=False)
    assert node1.links.endpoints is before
    admit(node1, Voter(PEER, ELSEWHERE))
    assert node1.links.endpoints == {ME: before[ME], PEER: ELSEWHERE}


def test_a_node_that_joins_hides_its_incarnation_until_a_member_has_called_it(node1: NodeLinks) -> None:
    """A peer of the first release would store it if it has never met the present node 1, and then refuse that one."""
    node1.links.headers.joined = True
    port = listen(node1, PEER, Role.LEARNER)

    def shown() -> int:
        until(lambda: PEER in node1.links.send_hello(Role.LEARNER), "the connection", every=0.002)
        frames = until(lambda: receive(port), "a hello", every=0.002)[-1]
        return decode_peer_packet(frames[-1])[0].incarnation

    assert shown() == 0
    assert hears(node1, Sender(CLUSTER, OTHER, KNOWN[OTHER]), 5)
    assert shown() == node1.links.sender.incarnation


def test_a_new_node_hears_everybody_of_its_cluster_until_it_votes(node1: NodeLinks) -> None:
    """It catches up through the log, which names members that were replaced since."""
    node1.links.headers.joined = node1.links._waits = True
    replaced = Sender(CLUSTER, OTHER, KNOWN[OTHER] + 1)
    assert hears(node1, replaced, 5)
    members = [Voter(node, node1.links.endpoints[node]) for node in (PEER, OTHER)]
    admit(node1, *members, votes=False)
    assert hears(node1, replaced, 5)
    assert hears(node1, Sender(CLUSTER, OTHER, KNOWN[OTHER]), 5, asks=True)
    assert not hears(node1, replaced, 5, asks=True), "it may wait to be admitted, for which it must know nothing"
    admit(node1, *members)
    assert not hears(node1, replaced, 5)
