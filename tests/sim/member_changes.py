"""Members that change while everything else fails: nodes are added, removed, and replaced by ones with empty disks.

The operator starts a new node with `--join`, and repeats `ChangeMember` at the leader's gateway, like `lessor member`.
Most new nodes have their own machine. Nodes that are no longer members run on then, and nobody may count what they say.
Some new nodes take over the endpoint of the one that they replace, which returns if the operator gives up.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.effects import Connection
from lessor.core.wire import versions
from lessor.core.wire.entries import Members
from lessor.core.wire.requests import Announce, Change, ChangeMember, StatusAnswer
from lessor.transport.packets import decode_packet, encode_packet

from .clock import MS
from .node import Node

if TYPE_CHECKING:
    from .world import World

NODES_MOST: Final = 5

HURRIED: Final = {
    "CHANGE_CHECK_EVERY_MS": 20,
    "CHANGE_SILENT_MS": 200,
    "CHANGE_BLOCKED_MS": 800,
    "CHANGE_CATCH_UP_MS": 200,
    "CHANGE_ABANDONED_MS": 300,
    "VERSION_QUERY_EVERY_MS": 60,
    "VERSION_QUERY_VALID_MS": 400,
    "TELL_VERSION_EVERY_MS": 200,
    "FOUNDING_LISTEN_MS": 250,
    "FETCH_RETRY_MS": 60,
}
"""The limits of most worlds with an operator: with the real ones, a short world would see one change at most."""

POLL_MS: Final = 50
PATIENCE_MS: Final = (100, 1_500, 1_500, 4_000)
"""After how long the operator interrupts a command."""


@dataclass(slots=True, eq=False)
class Command:
    """One run of `lessor member`."""

    request: ChangeMember
    until_us: int
    new: Node | None = None
    displaced: Node | None = None  # it was stopped, so that the new node can have its endpoint
    refusal: str = ""


class MemberChanges:
    """The operator who changes members, and the nodes that come and go with each change."""

    def __init__(self, world: "World") -> None:
        """Start with the founders."""
        self.world = world
        self.epochs: dict[int, list[Node]] = {0: list(world.nodes.values())}
        self.former: list[Node] = []
        self.running: dict[Connection, Command] = {}
        self.requested: list[ChangeMember] = []

    @property
    def epoch(self) -> int:
        """The latest epoch that any node has reached."""
        return self.world.referee.state.header.members.epoch

    # --- what the operator wants -------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Plan the first change."""
        if self.world.options.members:
            self._plan()

    def _plan(self) -> None:
        world = self.world
        world.at(world.now_us + int(world.options.members * MS * 2 * world.random()), self._happen)

    def _happen(self) -> None:
        world = self.world
        if world.faulty:
            if len(self.running) < world.rng.choice((1, 1, 1, 2)):  # sometimes two at once
                for leader in world.leaders()[:1]:
                    self._change_something(leader)
            self._plan()

    def _change_something(self, leader: Node) -> None:
        """As operators are told to, wait until the members know of the last change."""
        world, rng = self.world, self.world.rng
        others = [node for node in world.nodes.values() if node is not leader]
        kinds = [Change.REPLACE, Change.REPLACE, Change.REMOVE] * bool(others)
        kind = rng.choice(kinds + [Change.ADD] * (len(world.nodes) < NODES_MOST))
        gone = rng.choice(others) if kind is not Change.ADD else None
        if any(not node.up or node.acceptor.epoch != self.epoch for node in world.nodes.values() if node is not gone):
            return
        world.count_fault(f"asked to {kind.name.lower()} a node")
        patience_ms = rng.choice(PATIENCE_MS)
        if gone is None:
            self.admit(kind, self.new_node(self.free_number()), patience_ms)
        elif kind is Change.REMOVE:
            self.run(ChangeMember(1, kind, gone.number, "", 0, self.epoch), patience_ms)
        else:
            same_place = world.random() < 0.4 and world.hosts.get(gone.endpoint) is gone
            self.admit(kind, self.new_node(gone.number, gone.endpoint if same_place else ""), patience_ms)

    def free_number(self) -> int:
        """Return a number that no member has."""
        world = self.world
        return world.rng.choice([number for number in range(1, limits.NODES_MAX + 1) if number not in world.nodes])

    def new_node(self, number: int, at: str = "", *, joined: bool = True) -> Node:
        """Return a node with an empty directory and a correct `--cluster`; by default on a new machine."""
        world = self.world
        return world.new_node(number, world.endpoints() | {number: at or world.new_endpoint(number)}, joined=joined)

    # --- commands ----------------------------------------------------------------------------------------------------

    def admit(self, kind: Change, new: Node, patience_ms: int, told: str = "") -> Command:
        """Start a new node, and ask to admit it at its endpoint, or at the one that is `told`."""
        request = ChangeMember(1, kind, new.number, told or new.endpoint, new.incarnation, self.epoch)
        command = self.run(request, patience_ms)
        command.new, command.displaced = new, self.world.hosts.get(new.endpoint)
        self.world.seat(new)
        return command

    def run(self, request: ChangeMember, patience_ms: int) -> Command:
        """Repeat a request until the members have changed, it is refused, or the operator has lost patience."""
        world = self.world
        self.requested.append(request)
        connection = Connection(b"operator %d" % len(self.requested))
        command = self.running[connection] = Command(request, world.now_us + patience_ms * MS)
        world.at(world.now_us, self._poll, connection)
        return command

    def _poll(self, connection: Connection) -> None:
        world, command = self.world, self.running[connection]
        if command.refusal or self.epoch != command.request.epoch or world.now_us >= command.until_us:
            del self.running[connection]
            self._clean_up(command)
            return
        for leader in world.leaders():
            self.send(leader, connection, command.request)
        world.at(world.now_us + POLL_MS * MS, self._poll, connection)

    def send(self, node: Node, connection: Connection, request: Any) -> None:
        """Give a request to the gateway of a node."""
        node.arrive_from_client(node.life, connection, encode_packet([Announce(versions.LATEST), request]))

    def answered(self, connection: Connection, frame: bytes) -> None:
        """Read what a gateway has answered."""
        for answer in decode_packet(frame):
            if isinstance(answer, StatusAnswer) and answer.refusal and answer.leader == answer.node:
                self.running[connection].refusal = answer.refusal
                self.world.mark("a change of members refused")

    def _clean_up(self, command: Command) -> None:
        """Stop a new node that was not admitted. If the change still follows, it is started again."""
        world, new, displaced = self.world, command.new, command.displaced
        if new is None or world.hosts.get(new.endpoint) is not new:
            return
        if new not in (*world.nodes.values(), *self.former):
            world.unseat(new)
            if displaced is not None and displaced in world.nodes.values() and displaced.endpoint == new.endpoint:
                world.seat(displaced)
        elif displaced is not None:
            world.mark("an endpoint taken over by a new node")

    def finish(self) -> None:
        """Interrupt all commands."""
        for command in self.running.values():
            command.until_us = 0
        self.world.demand("every command has ended", lambda: not self.running, 2 * POLL_MS)
        self.tell_clients()

    # --- what the cluster has decided --------------------------------------------------------------------------------

    def changed(self, members: Members) -> None:
        """Follow the log: former members run on, and new ones must run."""
        world = self.world
        world.mark("a change of members")
        made = {(node.number, node.incarnation): node for node in world.made}
        before = world.nodes
        now = [made[each.node, each.incarnation] if each.incarnation else before[each.node] for each in members.voters]
        self.epochs[members.epoch] = now
        self.former += [node for node in before.values() if node not in now]
        world.nodes = {node.number: node for node in now}
        world.members = tuple(world.nodes)
        for node in now:
            if node not in before.values():
                world.older_copy.joined(node)
                world.at(world.now_us, world.seat, node)
        if not world.faulty:
            self.tell_clients()

    def tell_clients(self) -> None:
        """Give a new endpoint to clients that were away while all nodes they knew were removed."""
        present = self.world.endpoints().values()
        for client in self.world.clients:
            endpoints = client.protocol.endpoints
            if not any(known in present for known in endpoints):
                endpoints.append(next(iter(present)))
