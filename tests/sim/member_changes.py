"""Members that change while everything else fails: nodes are added, removed, and replaced by ones with empty disks.

Nodes that are no longer members run on, and reach the others as before: nobody may count what they say.
"""

from typing import TYPE_CHECKING

from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.wire.entries import Members, Voter

from .clock import MS
from .node import Node, endpoint

if TYPE_CHECKING:
    from .world import World

NODES_MOST = 5


class MemberChanges:
    """The operator who changes members, and the nodes that come and go with each change."""

    def __init__(self, world: "World") -> None:
        """Start with the founders."""
        self.world = world
        self.epochs: dict[int, dict[tuple[int, int], None]] = {0: {(number, 0): None for number in world.members}}
        self.former: list[Node] = []
        self._made = 0  # data directories of nodes that joined

    def begin(self) -> None:
        """Plan the first change."""
        if self.world.options.members:
            self._plan()

    def _plan(self) -> None:
        world = self.world
        world.at(world.now_us + int(world.options.members * MS * 2 * world.random()), self._happen)

    def _happen(self) -> None:
        if self.world.faulty:
            for leader in self.world.leaders():
                for _ in range(self.world.rng.choice((1, 1, 2))):  # sometimes two at once
                    self._ask(leader)
            self._plan()

    def _ask(self, leader: Node) -> None:
        """Ask a leader for a change. As operators are told to, wait until the members know of the last one."""
        world, rng = self.world, self.world.rng
        members = leader.learner.membership
        voters = members.voters or tuple(Voter(number, endpoint(number)) for number in members.nodes)
        others = [voter for voter in voters if voter.node != leader.number]
        epoch = members.epoch + 1
        self._made += 1
        kinds = ["replace", "replace"] * bool(others) + ["remove"] * bool(others) + ["add"] * (len(voters) < NODES_MOST)
        kind = rng.choice(kinds)
        gone = rng.choice(others) if kind != "add" else None
        if any(self._epoch(voter) != members.epoch for voter in others if voter is not gone):
            return
        kept = [voter for voter in voters if voter is not gone]
        if kind != "remove":
            free = [number for number in range(1, limits.NODES_MAX + 1) if number not in [v.node for v in voters]]
            number = gone.node if gone else rng.choice(free)
            kept.append(self.prepare(number, epoch, kept))
        world.count_fault(f"asked to {kind} a node")
        kept.sort(key=lambda voter: voter.node)
        self.tell(leader, Members(epoch, tuple(kept)))

    def prepare(self, number: int, epoch: int, _: list[Voter]) -> Voter:
        """Return a new node that can join the others."""
        return Voter(number, endpoint(number), self._made, epoch)

    def tell(self, leader: Node, members: Members) -> None:
        """Tell the proposer of a leader what to propose."""
        leader.arrive(Role.PROPOSER, [members])

    def node_of(self, voter: Voter) -> Node:
        """Return the node that joins."""
        return Node(self.world, voter.node, voter.incarnation)

    def _epoch(self, voter: Voter) -> int:
        node = self.world.nodes.get(voter.node)
        return node.acceptor.epoch if node is not None and node.up else -1

    def changed(self, members: Members) -> None:
        """Let former members go, and start new ones with empty disks."""
        world = self.world
        world.mark("a change of members")
        self.epochs[members.epoch] = {(voter.node, voter.incarnation): None for voter in members.voters}
        world.members = tuple(voter.node for voter in members.voters)
        for node in list(world.nodes.values()):
            if (node.number, node.incarnation) not in self.epochs[members.epoch]:
                self.former.append(world.nodes.pop(node.number))
        for voter in members.voters:
            if voter.node not in world.nodes:
                node = world.nodes[voter.node] = self.node_of(voter)
                world.older_copy.joined(node)
                world.at(world.now_us, world._start_if_down, node, node.life)

    def tell_clients(self) -> None:
        """Give a new endpoint to clients that were away while all nodes they knew were removed."""
        for client in self.world.clients:
            endpoints = client.protocol.endpoints
            if not any(self.world.node_at[known] in self.world.nodes for known in endpoints):
                endpoints.append(endpoint(self.world.members[0]))

    def at(self, number: int) -> list[Node]:
        """Return all nodes that are, or were, this member."""
        now = self.world.nodes.get(number)
        return [*([now] if now else []), *(node for node in self.former if node.number == number)]
