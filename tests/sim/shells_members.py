"""Changes of members in a world of production nodes.

A new node gets an empty directory, as with `lessor serve --join`. Usually it has its own machine, and runs before it is
admitted, or is started when the others already wait for it. The node that it replaces runs on, at its old endpoint.
Some new nodes take over the endpoint of the node that they replace, which is ended for good. While they wait, they get
a copy of each packet to its proposer: so they hear the leader, and ask for the log.
"""

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Role
from lessor.core.wire.entries import Members, Voter
from lessor.core.wire.messages import Compare, Fetch, FetchSnapshot
from lessor.transport.headers import Header
from lessor.transport.packets import Sender

from .clock import MS
from .member_changes import MemberChanges
from .node import Node, endpoint

if TYPE_CHECKING:
    from .shells import ShellNode, ShellWorld

HOSTS = 100
"""The k-th node that joins, as node n, has the name n + k * HOSTS; founders have the names 1, 2, …"""

LOOK_EVERY_US = 5 * MS
"""How often the operator looks whether the node that is replaced can be ended."""


class ShellMemberChanges(MemberChanges):
    """The operator who starts new nodes and asks a leader to admit them."""

    world: "ShellWorld"

    def __init__(self, world: "ShellWorld") -> None:
        """Start with the founders."""
        super().__init__(world)
        self.waiting: list[ShellNode] = []

    def prepare(self, number: int, epoch: int, others: list[Voter]) -> Voter:
        """Make the data directory of a new node, and usually start the node."""
        world = self.world
        name = number + HOSTS * self._made
        replaced = world.nodes.get(number)
        host = replaced.host if replaced is not None and world.random() < 0.4 else name
        endpoints = {voter.node: voter.endpoint for voter in others} | {number: endpoint(host)}
        node = world.add_node(name, dict(sorted(endpoints.items())), host)
        node.since = epoch
        node.make_directory()
        self.waiting.append(node)
        if world.random() < 0.7:
            node.start()
        return Voter(number, endpoint(host), node.incarnation, epoch)

    def has_host(self, node: "ShellNode") -> bool:
        """Return whether a node can start. It ends the one that it replaces once a member has stored the change."""
        world = self.world
        if node in self.waiting:
            return True
        there = world.hosts[node.host]
        if there.name >= node.name:
            return there is node  # otherwise it was replaced itself
        if not any(other.up and other.acceptor.epoch >= node.since for other in world.nodes.values()):
            world.at(world.now_us + LOOK_EVERY_US, world._start_if_down, node, node.life)
            return False
        world.mark("an endpoint taken over by a new node")
        if there.up:
            there.crash()
        world.hosts[node.host] = node
        return True

    def tell(self, leader: Node, members: Members) -> None:
        """Tell the proposer what to propose, as the gateway does after `lessor member`."""
        leader.tell_proposer(members)  # type: ignore[attr-defined]

    def node_of(self, voter: Voter) -> Node:
        """Return the node that joins."""
        node = next(node for node in self.waiting if node.incarnation == voter.incarnation)
        self.waiting.remove(node)
        if node.host != node.name:
            self.world.at(self.world.now_us, node.crash_if_up)  # it takes over the endpoint with its next start
        return node

    def changed(self, members: Members) -> None:
        """Let the nodes go that nobody will admit any more."""
        super().changed(members)
        for node in self.waiting:
            node.ended = True
            self.world.at(self.world.now_us, node.crash_if_up)
        self.waiting = []

    def listening(self, host: int, role: Role) -> list["ShellNode"]:
        """Return the nodes that get the packets to a role at a host."""
        there = self.world.hosts[host]
        waiting = self.waiting if role is Role.PROPOSER else []
        return [there, *(node for node in waiting if node.host == host and node is not there)]

    def at(self, number: int) -> list[Node]:
        """Return all nodes with this number: the member, former ones, and those that wait to be admitted."""
        return [*super().at(number), *(node for node in self.waiting if node.number == number)]


@dataclass(slots=True)
class Packet:
    """A packet from another node, and what its receiver did with it."""

    sender: "ShellNode"
    refused: bool = False
    over: bool = False  # from an ended life of its sender
    gets_no_log: bool = False  # from a stranger, to whom a node without a vote only listens

    def skips(self, message: Any) -> bool:
        """Return whether this message of the packet was not given to the core."""
        if self.gets_no_log and type(message) in (Fetch, FetchSnapshot):
            return True
        return self.refused or (self.over and type(message) is not Compare)


class Reading:
    """Watches which packets a node reads. It must accept members, as far as it knows them, and no node that waits."""

    def __init__(self, node: "ShellNode") -> None:
        """Start with the node."""
        self.node = node
        self.arrived: dict[Role, deque[Packet]] = {}

    def expect(self, role: Role, sender: "ShellNode") -> Packet:
        """Note a packet that a role will read after those that arrived before."""
        packet = Packet(sender)
        self.arrived.setdefault(role, deque()).append(packet)
        return packet

    def watch(self, role: Role, links: Any) -> None:
        """Watch how the links of a role decide whether they know the sender of a packet."""
        decide, headers = links._known, links.headers

        def known(sender: Sender, header: Header, *more: Any) -> bool:
            found = bool(decide(sender, header, *more))
            packet = self.arrived[role].popleft()
            packet.refused = not found
            packet.over = headers.used and headers.is_over(sender.node, header.journal.life)
            packet.gets_no_log = links._waits and links.roster.known_incarnation(sender.node) != sender.incarnation
            law = self.node.world.law
            # a node that joins hides its incarnation until it is called
            if law is not None and not found and sender.incarnation and self._are_members(packet.sender):
                raise law.fail(f"the {role.name.lower()} of node {self.node.number} refuses node {sender.node}")
            waits = packet.sender in self.node.world.member_changes.waiting
            if law is not None and found and waits and not packet.gets_no_log:
                raise law.fail(f"node {self.node.number} takes node {sender.node} for a member before it is admitted")
            return found

        links._known = known

    def calls(self, host: int) -> None:
        """Check that the node calls another member where it is now, once every role of this one knows the members."""
        law, voters = self.node.world.law, {voter.node: voter.endpoint for voter in self.node.learner.membership.voters}
        at = voters.get(host % HOSTS, endpoint(host))
        if law is not None and at != endpoint(host) and self._are_members():
            raise law.fail(f"node {self.node.number} calls {endpoint(host)}, but node {host % HOSTS} is at {at}")

    def _are_members(self, *nodes: "ShellNode") -> bool:
        """Return whether this node and these are members, and each role of this one knows that."""
        node = self.node
        epochs = {node.learner.membership.epoch, node.acceptor.epoch, node.proposer.epoch}
        members = node.world.member_changes.epochs[max(epochs)]
        return len(epochs) == 1 and all((one.number, one.incarnation) in members for one in (node, *nodes))
