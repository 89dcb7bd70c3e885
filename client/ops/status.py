"""Queries nodes directly and in parallel. Each response is that node's own view and does not go through consensus."""

import time
from collections.abc import Sequence
from dataclasses import replace

import zmq

from ...core.ballot import NO_BALLOT, Ballot, quorum
from ...core.diagnostics.conditions import ConditionKind
from ...core.diagnostics.diagnosis import diagnose_cluster, newest_status
from ...core.errors import Malformed
from ...core.value import frozen
from ...core.wire import versions
from ...core.wire.requests import (
    Announce,
    ChangeMember,
    Condition,
    InitCluster,
    Rejected,
    StatusRequest,
    StatusResponse,
    TransferLeadership,
)
from ...transport import sockets
from ...transport.clock import awake_ns
from ...transport.packets import decode_packet, encode_packet
from ..sansio.cluster import UNKNOWN_KIND
from ..shared.credentials import KeyFile, load_credentials

_Request = StatusRequest | TransferLeadership | ChangeMember | InitCluster
"""The requests to which a node responds with its status."""

POLL_MS = 10
"""Interval between attempts to send while a connection is being established."""

UNREACHABLE_ERROR = "cannot be reached"
"""The error reported if the connection is refused, or the host is unreachable or does not exist."""

CLOSED_ERROR = "connection closed by peer"


@frozen
class NodeStatus:
    """The response from one endpoint, or the reason there is none.

    `sent_ns` and `received_ns` are local `transport.clock.awake_ns` timestamps, or 0 if there is no response.
    """

    endpoint: str
    response: StatusResponse | None
    error: str = ""
    sent_ns: int = 0
    received_ns: int = 0
    key_refused: bool = False
    """Whether the node refused the client's key, or requires a key and the client has none."""
    rejection: str = ""
    """The node's reason for rejecting the request, if it did."""

    # `lessor.testing.Cluster.status()` returns this class, so keep the field names from earlier releases as aliases.
    answer = property(lambda self: self.response)
    asked_ns = property(lambda self: self.sent_ns)
    answered_ns = property(lambda self: self.received_ns)
    refused = property(lambda self: self.key_refused)
    rejected = property(lambda self: self.rejection)


@frozen
class ClusterStatus:
    """The status of each node, in the order of the endpoints."""

    nodes: tuple[NodeStatus, ...]

    answers = property(lambda self: self.responses)  # its name in earlier releases

    @property
    def responses(self) -> list[StatusResponse]:
        """The responses that were received."""
        return [node.response for node in self.nodes if node.response is not None]

    @property
    def leader(self) -> int:
        """The leader according to the node with the highest ballot, or 0 if no node knows of a leader."""
        with_leader = [response for response in self.responses if response.leader]
        return max(with_leader, key=lambda response: response.ballot).leader if with_leader else 0

    @property
    def ballot(self) -> Ballot:
        """The leader's ballot."""
        return max((response.ballot for response in self.responses if response.leader), default=NO_BALLOT)

    @property
    def majority(self) -> bool:
        """Whether a majority of the queried nodes responded."""
        return len(self.responses) >= quorum(len(self.nodes))

    @property
    def healthy(self) -> bool:
        """Whether the cluster appears to be available: a majority responded and a leader is known."""
        return self.majority and self.leader != 0

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """The problems with the cluster and its nodes, most severe first."""
        refusals = [node.error for node in self.nodes if node.key_refused]
        if refusals and not self.responses:  # the nodes are running, so advice to start them would mislead
            return (ConditionKind.NO_RESPONSE.create(0, "no node accepts this client", refusals[0]),)
        return diagnose_cluster({node.endpoint: node.response for node in self.nodes})


def describe_role(status: StatusResponse, cluster: ClusterStatus) -> str:
    """Return a node's role in elections, or "non-voter" if it is not a member, which only its peers may know."""
    newest = newest_status(other for other in cluster.responses if status.identity in (0, other.identity))
    return status.role if not newest.members or newest.includes(status) else "non-voter"


def query_status(endpoints: Sequence[str], timeout: float = 2.0, key: KeyFile = None) -> ClusterStatus:
    """Query all endpoints in parallel, waiting up to `timeout` seconds. `key` is the same as for `connect`."""
    return _query(list(endpoints), StatusRequest(1), timeout, key)


def change_member(leader: str, change: ChangeMember, timeout: float = 2.0) -> NodeStatus:
    """Ask the leader at this endpoint to change the membership. If it declines, `response.refusal` says why."""
    (node,) = _query([leader], change, timeout).nodes
    return node


def init_cluster(endpoint: str, tokens_above: int, timeout: float = 2.0) -> NodeStatus:
    """Ask the node at this endpoint to bootstrap its cluster. If it declines, `response.refusal` says why."""
    (node,) = _query([endpoint], InitCluster(1, tokens_above), timeout).nodes
    return node


def transfer_leadership(leader: str, successor: int, timeout: float = 2.0) -> NodeStatus:
    """Ask the leader at this endpoint to hand over to `successor` (0 for any node). Return its prior status."""
    (node,) = _query([leader], TransferLeadership(1, successor), timeout).nodes
    return node


class _Query:
    """A request to one endpoint that is awaiting its response."""

    def __init__(self, context: sockets.Context, endpoint: str, request: _Request) -> None:
        self.endpoint = endpoint
        self.packet = encode_packet([Announce(versions.LATEST), request])
        self.status: NodeStatus | None = None
        self.dealer, self.monitor = sockets.connect_monitored_dealer(context, endpoint)
        self._sent_ns = 0
        self._closed = False
        self._disconnected = False

    def poll(self) -> None:
        """Send the request if it has not gone out yet, then process responses and connection events."""
        # the socket queues nothing until it is connected, so keep trying until the request goes out
        if not self._sent_ns:
            now = awake_ns()
            if sockets.send(self.dealer, [self.packet]):
                self._sent_ns = now
        for frames in sockets.receive(self.dealer):
            status = _parse_response(self.endpoint, frames[-1])
            if status is not None and status.response is not None:
                status = replace(status, sent_ns=self._sent_ns, received_ns=awake_ns())
            self.status = status or self.status
        for event, _ in self.dealer.read_monitor(self.monitor):
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:  # a retry with another address or service key succeeded
                self._closed = self._disconnected = False
            self._closed |= event == zmq.EVENT_CLOSED
            self._disconnected |= event == zmq.EVENT_DISCONNECTED
        handshakes = self.dealer.handshakes
        assert handshakes is not None
        if self.status is None and handshakes.refusal:
            self.status = NodeStatus(self.endpoint, None, handshakes.refusal, key_refused=True)
        if self.status is None and self._closed and self.dealer.all_tried:
            self.status = NodeStatus(self.endpoint, None, UNREACHABLE_ERROR)
        elif self.status is None and self._disconnected and not handshakes.is_diagnosing:
            self.status = NodeStatus(self.endpoint, None, CLOSED_ERROR)


def _query(endpoints: list[str], request: _Request, timeout: float, key: KeyFile = None) -> ClusterStatus:
    context = sockets.make_context(load_credentials(key))
    try:
        return _query_all(context, endpoints, request, timeout)
    finally:
        sockets.terminate_context(context)


def _query_all(context: sockets.Context, endpoints: list[str], request: _Request, timeout: float) -> ClusterStatus:
    queries = {endpoint: _Query(context, endpoint, request) for endpoint in dict.fromkeys(endpoints)}
    poller = zmq.Poller()
    for query in queries.values():
        poller.register(query.dealer, zmq.POLLIN)
        poller.register(query.monitor, zmq.POLLIN)
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and any(query.status is None for query in queries.values()):
        poller.poll(POLL_MS)
        for query in queries.values():
            query.poll()
    for query in queries.values():
        sockets.close_monitor(query.dealer, query.monitor)
        query.dealer.close()
    timed_out = f"no response in {timeout:g} s"
    return ClusterStatus(
        tuple(queries[endpoint].status or NodeStatus(endpoint, None, timed_out) for endpoint in endpoints)
    )


def _parse_response(endpoint: str, frame: bytes) -> NodeStatus | None:
    """Parse a packet from a node. Return None if the response is still to come."""
    try:
        messages = decode_packet(frame)
    except Malformed as error:
        return NodeStatus(endpoint, None, f"malformed response: {error}")
    for message in messages:
        if isinstance(message, StatusResponse):
            return NodeStatus(endpoint, message)
        if isinstance(message, Rejected) and message.reason != UNKNOWN_KIND:
            return NodeStatus(endpoint, None, f"request rejected: {message.reason}", rejection=message.reason)
    if any(isinstance(message, Rejected) for message in messages):
        return None  # a version 0.1.0 node rejects the announcement but still responds to the request
    return NodeStatus(endpoint, None, "unexpected response")
