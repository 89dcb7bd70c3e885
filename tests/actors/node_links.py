"""A node's links without its roles, and sample messages that a peer can send to them."""

from dataclasses import dataclass
from typing import Any

from lessor.actors.links import Links, NodeCounters
from lessor.actors.peer_state import PeerState
from lessor.core.ballot import Ballot
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy
from lessor.core.wire.entries import Members
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    ChangeCheck,
    ChangeReport,
    Fetch,
    Fetched,
    FetchSnapshot,
    Heartbeat,
    HeartbeatResponse,
    JournalPosition,
    Nack,
    PositionQuery,
    PositionReport,
    Prepare,
    PreVote,
    PreVoteResponse,
    Probe,
    Promise,
    SnapshotChunk,
    SupportedVersion,
    VersionQuery,
    VersionReport,
    Vote,
)
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import Sender, encode_peer_packet
from lessor.transport.sockets import Context, Socket, bind_router, connect_dealer, receive, send

from ..support.waiting import until

CLUSTER = 4711
ME, PEER, OTHER = 1, 2, 3
INCARNATIONS = {PEER: 22, OTHER: 33}
BALLOT = Ballot(5, PEER)
VOTE = Vote(7, BALLOT, b"entry")

PEER_MESSAGES: dict[Role, tuple[Any, ...]] = {
    Role.PROPOSER: (
        Promise(Ballot(9, ME), PEER, 1, (VOTE,), 0, 0),
        Nack(Ballot(9, ME), PEER, BALLOT),
        PreVote(BALLOT, PEER),
        PreVoteResponse(Ballot(9, ME), PEER, True, BALLOT),
        Heartbeat(BALLOT, 6),
        HeartbeatResponse(Ballot(9, ME), PEER, 6),
        SupportedVersion(PEER, 2),
        VersionQuery(BALLOT, 1),
        VersionReport(Ballot(9, ME), PEER, 1, 4, 22),
        ChangeCheck(PEER, 1, Members(1), 4, 6),
        ChangeReport(PEER, 1, 22, False, "test", 0, 6, ()),
        Probe(PEER, 1, 1),
    ),
    Role.ACCEPTOR: (
        Prepare(BALLOT, 1),
        Accept(BALLOT, 7, b"entry", 6),
        Fetch(PEER, 3),
        Fetched(PEER, (VOTE,), 0),
        PositionQuery(PEER, 5),
        PositionReport(PEER, 5, (JournalPosition(4, 9),)),
        Probe(PEER, 1, 2),
    ),
    Role.LEARNER: (
        Accepted(BALLOT, PEER, 7),
        FetchSnapshot(PEER, 0, 0),
        SnapshotChunk(PEER, 7, 0, 3, b"abc"),
        Probe(PEER, 1, 3),
    ),
}
"""Messages that node 2 may send to each role."""

HEADER = encode_header(Header())


class Roster(dict[int, int]):
    """An in-memory version of the founder incarnations that node 1 stores in its data directory."""

    def record(self, node: int, incarnation: int) -> None:
        self.setdefault(node, incarnation)


def make_links(context: Context, endpoints: dict[int, str], disowned: list[Any], *, joined: bool = False) -> Links:
    """Return the links of node 1, in a cluster whose state has not recorded the members yet."""
    roster = Roster({} if joined else INCARNATIONS)
    peer_state = PeerState(PeerPolicy(NodeSettings(ME, "test", "0", endpoints, incarnation=11, joined=joined), roster))
    return Links(
        Sender(CLUSTER, ME, 11), peer_state, roster, NodeCounters(), context, {}, lambda *args: disowned.append(args)
    )


@dataclass
class NodeLinks:
    """Node 1's links and role sockets, with helpers that send to them as a peer."""

    context: Context
    links: Links
    ports: dict[Role, Socket]
    disowned: list[tuple[int, int]]

    @property
    def endpoints(self) -> dict[int, str]:
        return self.links.policy.settings.endpoints

    def remote(self, node: int, role: Role) -> Any:
        return self.links.get_remote(self.endpoints[node], role)

    @property
    def counts(self) -> dict[str, int]:
        return {
            name: count for name, count in self.links.counters.counts.items() if not name.startswith("packets_sent")
        }

    def deliver(self, role: Role, *frames: list[bytes]) -> list[Any]:
        """Send these multipart messages to the port of a role; return what the role receives."""
        sender_socket = connect_dealer(self.context, for_role(self.endpoints[ME], role))
        for multipart in frames:
            until(lambda multipart=multipart: send(sender_socket, multipart), "the connection", interval=0.002)  # type: ignore[misc]
        batch: list[Any] = []
        read = self.links.make_reader(self.ports[role], role)
        marker = encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [PEER_MESSAGES[role][0]])
        assert send(
            sender_socket, [encode_header(Header(self.links.policy.bound_cluster)), marker]
        )  # once the marker arrives, all earlier messages have been read

        def has_marker() -> bool:
            read(batch)
            return PEER_MESSAGES[role][0] in batch[-1:]

        until(has_marker, "the last message", interval=0.002)
        sender_socket.close()
        return batch[:-1]

    def deliver_packet(self, role: Role, *messages: Any, sender: Sender | None = None) -> list[Any]:
        return self.deliver(
            role, [HEADER, encode_peer_packet(sender or Sender(CLUSTER, PEER, INCARNATIONS[PEER]), messages)]
        )


def listen(node1: NodeLinks, node: int, role: Role) -> Socket:
    """Bind the port of a role of another node, and wait until this node is connected to it."""
    port = bind_router(node1.context, for_role(node1.endpoints[node], role))
    ref = node1.remote(node, role)
    until(lambda: send(ref.socket, [b"hello"]), "the link", interval=0.002)
    until(lambda: receive(port), "the link", interval=0.002)
    return port
