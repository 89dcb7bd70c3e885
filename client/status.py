"""Asks every node how it is, all at once, each for itself: what a node says here is its own view and no consensus."""

import time
from collections.abc import Sequence
from dataclasses import replace

import zmq

from ..core.ballot import NO_BALLOT, Ballot, quorum
from ..core.diagnostics.diagnosis import diagnose_cluster
from ..core.errors import Malformed
from ..core.value import frozen
from ..core.wire import versions
from ..core.wire.requests import (
    Announce,
    ChangeMember,
    Condition,
    InitCluster,
    Rejected,
    StatusAnswer,
    StatusRequest,
    TransferLeadership,
)
from ..transport import sockets
from ..transport.clock import awake_ns
from ..transport.packets import decode_packet, encode_packet
from .sansio.cluster import UNKNOWN_KIND
from .shared.credentials import KeyFile, credentials_of

Question = StatusRequest | TransferLeadership | ChangeMember | InitCluster
"""What a node answers with its status."""

POLL_MS = 10
"""How often it is tried whether a connection stands."""

UNREACHED = "cannot be reached"
"""The error of an endpoint that refuses connections, or whose host refuses or does not exist."""


@frozen
class NodeStatus:
    """What one endpoint answered, or why there is no answer.

    `asked_ns` and `answered_ns` are on this machine's `transport.clock.awake_ns`, 0 without an answer.
    """

    endpoint: str
    answer: StatusAnswer | None
    error: str = ""
    asked_ns: int = 0
    answered_ns: int = 0
    refused: bool = False
    """Whether it refuses the key that it was asked with, or asks for one."""
    rejected: str = ""
    """Why it does not do what it was asked for."""


@frozen
class ClusterStatus:
    """What the nodes say, in the order in which they were asked."""

    nodes: tuple[NodeStatus, ...]

    @property
    def answers(self) -> list[StatusAnswer]:
        """The answers that came."""
        return [node.answer for node in self.nodes if node.answer is not None]

    @property
    def leader(self) -> int:
        """The leader that is known under the highest ballot, 0 if no node knows any."""
        known = [answer for answer in self.answers if answer.leader]
        return max(known, key=_ballot).leader if known else 0

    @property
    def ballot(self) -> Ballot:
        """The ballot under which the leader leads."""
        return max((answer.ballot for answer in self.answers if answer.leader), default=NO_BALLOT)

    @property
    def majority(self) -> bool:
        """Whether a majority of those that were asked has answered."""
        return len(self.answers) >= quorum(len(self.nodes))

    @property
    def healthy(self) -> bool:
        """Whether the service works, as far as can be seen from here: a majority answers, and a leader is known."""
        return self.majority and self.leader != 0

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """What is wrong with the cluster and its nodes, the gravest first."""
        return diagnose_cluster({node.endpoint: node.answer for node in self.nodes})


def ask_status(endpoints: Sequence[str], timeout: float = 2.0, key: KeyFile = None) -> ClusterStatus:
    """Ask every endpoint, in parallel, and return what came within `timeout` seconds. `key` is that of `connect`."""
    return _ask(list(endpoints), StatusRequest(1), timeout, key)


def change_member(leader: str, change: ChangeMember, timeout: float = 2.0) -> NodeStatus:
    """Ask the leader at this endpoint to change the members. `answer.refusal` says why it does not."""
    (node,) = _ask([leader], change, timeout).nodes
    return node


def init_cluster(founder: str, tokens_above: int, timeout: float = 2.0) -> NodeStatus:
    """Ask the node at this endpoint to found its cluster. `answer.refusal` says why it does not."""
    (node,) = _ask([founder], InitCluster(1, tokens_above), timeout).nodes
    return node


def transfer_leadership(leader: str, successor: int, timeout: float = 2.0) -> NodeStatus:
    """Ask the leader at this endpoint to let another node lead; 0: any. Return how it was before."""
    (node,) = _ask([leader], TransferLeadership(1, successor), timeout).nodes
    return node


class _Asked:
    """One endpoint, while its answer is waited for."""

    def __init__(self, context: sockets.Context, endpoint: str, question: Question) -> None:
        self.endpoint = endpoint
        self.packet = encode_packet([Announce(versions.LATEST), question])
        self.found: NodeStatus | None = None
        self.dealer, self.monitor = sockets.watched_dealer(context, endpoint)
        self._asked_ns = 0
        self._closed = False
        self._broken = False

    def look(self) -> None:
        """Ask if there is a connection by now, and take in what has come."""
        # nothing is queued for a connection that does not stand yet, so the question is tried until it goes out
        if not self._asked_ns:
            now = awake_ns()
            if sockets.send(self.dealer, [self.packet]):
                self._asked_ns = now
        for frames in sockets.receive(self.dealer):
            found = _read(self.endpoint, frames[-1])
            if found is not None and found.answer is not None:
                found = replace(found, asked_ns=self._asked_ns, answered_ns=awake_ns())
            self.found = found or self.found
        for event, _ in self.dealer.learn(self.monitor):
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:  # at another address, or with another service key
                self._closed = self._broken = False
            self._closed |= event == zmq.EVENT_CLOSED
            self._broken |= event == zmq.EVENT_DISCONNECTED
        handshakes = self.dealer.handshakes
        assert handshakes is not None
        if self.found is None and handshakes.refusal:
            self.found = NodeStatus(self.endpoint, None, handshakes.refusal, refused=True)
        if self.found is None and self._closed and self.dealer.all_tried:
            self.found = NodeStatus(self.endpoint, None, UNREACHED)
        elif self.found is None and self._broken and not handshakes.unsure:
            self.found = NodeStatus(self.endpoint, None, "it broke the connection off")


def _ask(endpoints: list[str], question: Question, timeout: float, key: KeyFile = None) -> ClusterStatus:
    context = sockets.make_context(credentials_of(key))
    try:
        return _ask_all(context, endpoints, question, timeout)
    finally:
        sockets.end_context(context)


def _ask_all(context: sockets.Context, endpoints: list[str], question: Question, timeout: float) -> ClusterStatus:
    asked = {endpoint: _Asked(context, endpoint, question) for endpoint in dict.fromkeys(endpoints)}
    poller = zmq.Poller()
    for each in asked.values():
        poller.register(each.dealer, zmq.POLLIN)
        poller.register(each.monitor, zmq.POLLIN)
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and any(each.found is None for each in asked.values()):
        poller.poll(POLL_MS)
        for each in asked.values():
            each.look()
    for each in asked.values():
        sockets.end_monitor(each.dealer, each.monitor)
        each.dealer.close()
    silent = f"no answer in {timeout:g} s"
    return ClusterStatus(tuple(asked[endpoint].found or NodeStatus(endpoint, None, silent) for endpoint in endpoints))


def _read(endpoint: str, frame: bytes) -> NodeStatus | None:
    """Return what a packet says of a node, None if the answer is still to come."""
    try:
        messages = decode_packet(frame)
    except Malformed as error:
        return NodeStatus(endpoint, None, f"it answers in another language: {error}")
    for message in messages:
        if isinstance(message, StatusAnswer):
            return NodeStatus(endpoint, message)
        if isinstance(message, Rejected) and message.reason != UNKNOWN_KIND:
            problem = f"it does not understand the question: {message.reason}"
            return NodeStatus(endpoint, None, problem, rejected=message.reason)
    if any(isinstance(message, Rejected) for message in messages):
        return None  # from a node of the first release, which does not know the announcement
    return NodeStatus(endpoint, None, "it answers something else")


def _ballot(answer: StatusAnswer) -> Ballot:
    return answer.ballot
