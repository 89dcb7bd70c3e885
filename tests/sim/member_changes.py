"""Membership changes under faults: nodes are added, removed, and replaced by nodes with empty disks.

The operator starts a new node with `--join` and retries `ChangeMember` at the leader's gateway, like `lessor member`.
Most new nodes get their own machine, in which case former members keep running and their messages must be ignored.
Some take over the endpoint of the node they replace, which is restarted if the operator gives up.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.wire import versions
from lessor.core.wire.entries import Members
from lessor.core.wire.requests import Announce, ChangeKind, ChangeMember, StatusResponse
from lessor.transport.packets import decode_packet, encode_packet

from .clock import MS
from .node import Node

if TYPE_CHECKING:
    from .world import World

MAX_NODES: Final = 5

SHORT_TIMEOUTS: Final = {
    "CHANGE_CHECK_INTERVAL_MS": 20,
    "CHANGE_REPORT_TIMEOUT_MS": 200,
    "CHANGE_BLOCKED_MS": 800,
    "CHANGE_CATCH_UP_MS": 200,
    "CHANGE_ABANDONED_MS": 300,
    "VERSION_QUERY_INTERVAL_MS": 60,
    "VERSION_QUERY_TIMEOUT_MS": 400,
    "VERSION_ANNOUNCE_INTERVAL_MS": 200,
    "BOOTSTRAP_LISTEN_MS": 250,
    "FETCH_RETRY_MS": 60,
}
"""Used in most worlds with an operator. With the real timeouts, a short world would see at most one change."""

POLL_MS: Final = 50
COMMAND_TIMEOUTS_MS: Final = (100, 1_500, 1_500, 4_000)
"""How long the operator waits before interrupting a command."""


@dataclass(slots=True, eq=False)
class Command:
    """One run of `lessor member`."""

    request: ChangeMember
    until_us: int
    new: Node | None = None
    displaced: Node | None = None  # it was stopped, so that the new node can have its endpoint
    refusal: str = ""


class MemberChanges:
    """Requests membership changes, and tracks the members of each epoch."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.epochs: dict[int, list[Node]] = {0: list(world.nodes.values())}
        self.former: list[Node] = []
        self.running: dict[ClientConnection, Command] = {}
        self.requested: list[ChangeMember] = []

    @property
    def epoch(self) -> int:
        """The latest epoch that any node has reached."""
        return self.world.referee.state.header.members.epoch

    # --- what the operator wants -------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Schedule the first change."""
        if self.world.options.members:
            self._schedule_next()

    def _schedule_next(self) -> None:
        world = self.world
        world.call_at(world.now_us + int(world.options.members * MS * 2 * world.random()), self._maybe_change)

    def _maybe_change(self) -> None:
        world = self.world
        if world.faults_enabled:
            if len(self.running) < world.rng.choice((1, 1, 1, 2)):  # sometimes two at once
                for leader in world.leaders()[:1]:
                    self._request_change(leader)
            self._schedule_next()

    def _request_change(self, leader: Node) -> None:
        """Request a random change, but only once all members know the previous one, as the manual advises."""
        world, rng = self.world, self.world.rng
        others = [node for node in world.nodes.values() if node is not leader]
        kinds = [ChangeKind.REPLACE, ChangeKind.REPLACE, ChangeKind.REMOVE] * bool(others)
        kind = rng.choice(kinds + [ChangeKind.ADD] * (len(world.nodes) < MAX_NODES))
        target = rng.choice(others) if kind is not ChangeKind.ADD else None
        excused = target, None if self.epoch else world.late_founder.absent
        awaited = [node for node in world.nodes.values() if node not in excused]
        if any(not node.up or node.acceptor.epoch != self.epoch for node in awaited):
            return
        world.count_fault(f"asked to {kind.name.lower()} a node")
        timeout_ms = rng.choice(COMMAND_TIMEOUTS_MS)
        if target is None:
            self.admit(kind, self.new_node(self.free_number()), timeout_ms)
        elif kind is ChangeKind.REMOVE:
            self.run(ChangeMember(1, kind, target.number, "", 0, self.epoch), timeout_ms)
        else:
            same_endpoint = world.random() < 0.4 and world.hosts.get(target.endpoint) is target
            self.admit(kind, self.new_node(target.number, target.endpoint if same_endpoint else ""), timeout_ms)

    def free_number(self) -> int:
        """Return a number that no member has."""
        world = self.world
        return world.rng.choice([number for number in range(1, limits.NODES_MAX + 1) if number not in world.nodes])

    def new_node(self, number: int, endpoint: str = "", *, joined: bool = True) -> Node:
        """Return a node with an empty directory and a correct `--cluster`; by default on a new machine."""
        world = self.world
        return world.new_node(
            number, world.endpoints() | {number: endpoint or world.new_endpoint(number)}, joined=joined
        )

    # --- commands ----------------------------------------------------------------------------------------------------

    def admit(self, kind: ChangeKind, new: Node, timeout_ms: int, claimed_endpoint: str = "") -> Command:
        """Start a new node and request its admission, at `claimed_endpoint` if given."""
        request = ChangeMember(1, kind, new.number, claimed_endpoint or new.endpoint, new.incarnation, self.epoch)
        command = self.run(request, timeout_ms)
        command.new, command.displaced = new, self.world.hosts.get(new.endpoint)
        self.world.deploy(new)
        return command

    def run(self, request: ChangeMember, timeout_ms: int) -> Command:
        """Retry a request until the membership changes, it is rejected, or the timeout expires."""
        world = self.world
        self.requested.append(request)
        connection = ClientConnection(b"operator %d" % len(self.requested))
        command = self.running[connection] = Command(request, world.now_us + timeout_ms * MS)
        world.call_at(world.now_us, self._poll, connection)
        return command

    def _poll(self, connection: ClientConnection) -> None:
        world, command = self.world, self.running[connection]
        if command.refusal or self.epoch != command.request.epoch or world.now_us >= command.until_us:
            del self.running[connection]
            self._clean_up(command)
            return
        for leader in world.leaders():
            self.send(leader, connection, command.request)
        world.call_at(world.now_us + POLL_MS * MS, self._poll, connection)

    def send(self, node: Node, connection: ClientConnection, request: Any) -> None:
        """Give a request to the gateway of a node."""
        node.arrive_from_client(node.boot, connection, encode_packet([Announce(versions.LATEST), request]))

    def on_response(self, connection: ClientConnection, frame: bytes) -> None:
        for response in decode_packet(frame):
            if isinstance(response, StatusResponse) and response.refusal and response.leader == response.node:
                self.running[connection].refusal = response.refusal
                self.world.mark("a change of members refused")

    def _clean_up(self, command: Command) -> None:
        """Stop a new node that was not admitted. It is restarted if the change is committed later."""
        world, new, displaced = self.world, command.new, command.displaced
        if new is None or world.hosts.get(new.endpoint) is not new:
            return
        if new not in (*world.nodes.values(), *self.former):
            world.undeploy(new)
            if displaced is not None and displaced in world.nodes.values() and displaced.endpoint == new.endpoint:
                world.deploy(displaced)
        elif displaced is not None:
            world.mark("an endpoint taken over by a new node")

    def interrupt(self) -> None:
        """Interrupt all commands, and clean up after them at once."""
        for command in self.running.values():
            command.until_us = 0
            self._clean_up(command)

    def finish(self) -> None:
        """Interrupt all commands, and wait for them to end."""
        for command in self.running.values():
            command.until_us = 0
        self.world.wait_until("every command has ended", lambda: not self.running, 2 * POLL_MS)
        self.update_clients()

    # --- what the cluster has decided --------------------------------------------------------------------------------

    def on_members_changed(self, members: Members) -> None:
        """Apply a committed change: start new members, and leave former ones running."""
        world = self.world
        world.mark("a change of members")
        nodes = {(node.number, node.incarnation): node for node in world.all_nodes}
        before = world.nodes
        after = [
            nodes[voter.node, voter.incarnation] if voter.incarnation else before[voter.node]
            for voter in members.voters
        ]
        self.epochs[members.epoch] = after
        self.former += [node for node in before.values() if node not in after]
        world.nodes = {node.number: node for node in after}
        world.members = tuple(world.nodes)
        for node in after:
            if node not in before.values():
                world.disk_rollback.on_join(node)
                world.call_at(world.now_us, world.deploy, node)
        if not world.faults_enabled:
            self.update_clients()

    def update_clients(self) -> None:
        """Give a current endpoint to each client whose known nodes were all removed while it was away."""
        current = self.world.endpoints().values()
        for client in self.world.clients:
            endpoints = client.protocol.endpoints
            if not any(known in current for known in endpoints):
                endpoints.append(next(iter(current)))
