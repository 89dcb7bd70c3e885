"""An operator makes mistakes while other faults are injected. repair.py fixes them afterwards.

At most one member loses its directory at a time, and only if the rest form a majority; anything worse needs a backup.
Nodes without `--join` appear only after the members' directories have been recorded. Before that, nodes trust their
first contact and a cluster yields to an older one, as documented.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.members.bootstrap import initial_members, initial_state
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.messages import BootstrapCluster
from lessor.core.wire.requests import ChangeKind, ChangeMember, InitCluster

from .clock import MS
from .member_changes import COMMAND_TIMEOUTS_MS, MAX_NODES
from .node import Node
from .replacement import make_disk

if TYPE_CHECKING:
    from .world import World

IMPLICIT, INIT, RESTORE = 0, 1, 2
"""The values of `options.founding`."""

OWN_ID, FOREIGN_ID = 815, 816
"""The IDs of a restored cluster and of the cluster that foreign directories come from."""

INVALID_ENDPOINTS: Final = (
    "",
    " ",
    "n1:7411",
    "tcp://",
    "tcp://n1",
    "tcp://n1:0",
    "tcp://n1:65535",
    "tcp://a b:1",
    "ipc://x",
)
BOUNDARY_VALUES: Final = (0, 1, 2, 3, 10, 2**16, INT_MAX)

INIT_EVERY_MS: Final = 100
TERMINAL: Final = ClientConnection(b"terminal")
"""The connection for requests whose responses are ignored."""


class OperatorMistakes:
    """Bootstraps a world's cluster and then mismanages it."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.rng = world.rng
        self.changes = world.member_changes
        self.lost: Node | None = None  # the directory that is gone
        self.past_configs = [world.endpoints()]  # every `--cluster` that was right at some time
        self.mistakes: list[Callable[[], None]] = []

    def begin(self) -> None:
        """Prepare the founders before they start, and schedule the first mistake."""
        world, rng, founding = self.world, self.rng, self.world.options.founding
        if not world.options.careless:
            return
        optional = (
            self._lose_directory,
            self._misconfigure,
            self._move,
            self._send_malformed,
            self._init,
            self._roll_back,
        )
        self.mistakes = [
            self._change_members,
            self._change_members,
            *(mistake for mistake in optional if rng.random() < 0.5),
        ]
        if world.options.late_founder:
            self.mistakes += [self._wipe_before_founder_starts] * 2
        if founding == INIT:
            world.call_at(0, self._init_until_founded)
        elif founding == RESTORE:
            incarnations = {number: node.incarnation for number, node in world.nodes.items()}
            state = initial_state(BootstrapCluster(OWN_ID, initial_members(world.endpoints(), incarnations), 0))
            self.founded(state)
            for node in world.nodes.values():
                node.disk = make_disk(state)
        if self._roll_back in self.mistakes:
            self._pick_member().downgraded_since_us = 0
        if founding != INIT and len(world.nodes) >= 3 and rng.random() < 0.4:
            self.lost = self._pick_member()
            world.undeploy(self.lost)
            world.count_fault("a restore that misses a node" if founding else "a founder that never starts")
            if founding:
                world.call_at(0, world.deploy, self._new_empty_node(self.lost, joined=rng.random() < 0.5))
        self._schedule_next()

    def founded(self, state: StateMachine) -> None:
        """Give the checkers the initial state of the log."""
        world = self.world
        world.referee.state = StateMachine.restore(state.snapshot())
        world.referee.applied_us.append(world.now_us)
        self.changes.epochs[1] = list(world.nodes.values())
        for checker in world.hooks.founded:
            checker.founded()

    def _schedule_next(self) -> None:
        world = self.world
        world.call_at(world.now_us + int(world.options.careless * MS * 2 * world.random()), self._make_mistake)

    def _make_mistake(self) -> None:
        if self.world.faults_enabled:
            if self.world.endpoints() not in self.past_configs:
                self.past_configs.append(self.world.endpoints())
            self.rng.choice(self.mistakes)()
            self._schedule_next()

    def _pick_member(self) -> Node:
        return self.rng.choice(
            [node for node in self.world.nodes.values() if node is not self.lost] or self.world.all_nodes
        )

    def _intact_members(self) -> list[Node]:
        return [node for node in self.world.nodes.values() if node is not self.lost]

    def _is_established(self) -> bool:
        """Return whether all members know the latest epoch and each other's incarnations, and none would yield."""
        views = [node.policy.membership for node in self._intact_members() if node.up]
        return len(views) == len(self._intact_members()) and all(
            view.epoch == self.changes.epoch
            and (view.epoch > bool(self.world.options.founding) or len(view.voters) >= 3)
            and all(voter.incarnation for voter in view.voters)
            for view in views
        )

    def restart(self, node: Node, endpoints: dict[int, str]) -> None:
        """Restart a node with a new `--cluster`. A founder rejects other node IDs until it has seen a change."""
        if not node.joined and not node.disk.header().members.epoch:
            endpoints = {number: endpoints.get(number, address) for number, address in node.endpoints.items()}
        if endpoints != node.endpoints:
            self.world.undeploy(node)
            node.endpoints = dict(sorted(endpoints.items()))
        self.world.deploy(node)

    # --- directories -------------------------------------------------------------------------------------------------

    def _lose_directory(self) -> None:
        """Start a member on an empty directory, or on one of another cluster."""
        world, rng = self.world, self.rng
        if not self._is_established() or len(world.nodes) < 3:
            return
        if self.lost not in world.nodes.values():
            self.lost = self._pick_member()
        assert self.lost is not None
        world.undeploy(self.lost)
        kind = rng.choice(("with --join", "without --join", "alone", "of another cluster"))
        world.count_fault(f"a wrong directory: {kind}")
        wrong = self._new_empty_node(self.lost, joined=kind == "with --join")
        if kind == "alone":  # as the founder of a cluster that has grown
            wrong.endpoints = {wrong.number: wrong.endpoint}
        elif kind == "of another cluster":
            incarnations = dict.fromkeys(wrong.endpoints, INT_MAX) | {wrong.number: wrong.incarnation}
            wrong.disk = make_disk(
                initial_state(BootstrapCluster(FOREIGN_ID, initial_members(wrong.endpoints, incarnations), 0))
            )
            wrong.joined = rng.random() < 0.5
        world.deploy(wrong)

    def _wipe_before_founder_starts(self) -> None:
        """Restart a member that has served clients on an empty directory, with `--join` as the manual demands."""
        world, member = self.world, self._pick_member()
        has_served = world.referee.state.header.last_session > 0
        if world.late_founder.absent in (None, member) or self.lost or self.changes.epoch or not has_served:
            return
        world.count_fault("a wrong directory: with --join")
        world.mark("a directory lost while a founder is absent")
        self.lost = member
        world.undeploy(member)
        world.deploy(self._new_empty_node(member, joined=True))

    def _new_empty_node(self, member: Node, *, joined: bool) -> Node:
        node = self.changes.new_node(member.number, member.endpoint, joined=joined)
        node.stray = not joined
        return node

    def _roll_back(self) -> None:
        """Before the upgrade, start one member with the previous release, and the others with this one."""
        world, older = self.world, self._pick_member()
        if world.referee.state.header.version == versions.LATEST:
            return
        world.count_fault("a node with the previous release")
        for node in self._intact_members():
            if (node is older) != (node.downgraded_since_us is not None):
                world.undeploy(node)
                node.downgraded_since_us = world.now_us if node is older else None
                world.deploy(node)

    # --- addresses ---------------------------------------------------------------------------------------------------

    def _misconfigure(self) -> None:
        for node in self._intact_members():
            if self.rng.random() < 0.4:
                self.world.count_fault("a wrong --cluster")
                self.restart(node, self._draw_wrong_config(node))

    def _draw_wrong_config(self, node: Node) -> dict[int, str]:
        """Return a `--cluster` that is stale, or has the addresses of peers mixed up, or a typo."""
        rng = self.rng
        peers = {number: address for number, address in rng.choice(self.past_configs).items() if number != node.number}
        addresses = [
            address if address != node.endpoint else self.world.new_endpoint(number)
            for number, address in peers.items()
        ]
        if rng.random() < 0.4:
            rng.shuffle(addresses)
        if addresses and rng.random() < 0.4:
            addresses[rng.randrange(len(addresses))] = self.world.new_endpoint(0)
        return dict(zip(peers, addresses, strict=True)) | {node.number: node.endpoint}

    def _move(self) -> None:
        """Move one or all members to new addresses, or swap two. The other members may not be reconfigured."""
        world, rng, nodes = self.world, self.rng, self._intact_members()
        moved = {node.number: world.new_endpoint(node.number) for node in rng.choice((nodes, [self._pick_member()]))}
        if len(nodes) > 1 and rng.random() < 0.3:
            first, second = rng.sample(nodes, 2)
            moved = {first.number: second.endpoint, second.number: first.endpoint}
        world.count_fault("nodes at other addresses")
        correct, update_all = world.endpoints() | moved, rng.random() < 0.7
        for node in nodes:
            if update_all or node.number in moved:
                self.restart(node, correct)

    # --- commands ----------------------------------------------------------------------------------------------------

    def _init_until_founded(self) -> None:
        world = self.world
        if not world.referee.state.applied_upto:
            self.changes.send(world.nodes[min(world.nodes)], TERMINAL, InitCluster(1, self.rng.choice((0, 5000))))
            world.call_at(world.now_us + int(INIT_EVERY_MS * MS * 2 * world.random()), self._init_until_founded)

    def _init(self) -> None:
        """Send `lessor init` to every running node, even those awaiting admission."""
        self.world.count_fault("lessor init at every node")
        for node in list(self.world.hosts.values()):
            if node in self.world.nodes.values() or self._can_learn_of_cluster(node):
                self.changes.send(node, TERMINAL, InitCluster(1, self.rng.choice(BOUNDARY_VALUES[::2])))

    def _can_learn_of_cluster(self, outsider: Node) -> bool:
        """Return whether a peer of this node knows the cluster. Otherwise, `lessor init` rightly founds another."""
        peers = [node for node in self._intact_members() if node.number != outsider.number]
        return len(outsider.endpoints) > 1 and any(peer.disk.header().applied_upto for peer in peers)

    def _change_members(self) -> None:
        """Run `lessor member`, without waiting for anything, and often with a mistake."""
        world, rng, changes = self.world, self.rng, self.changes
        if len(changes.running) >= 2 or not world.referee.state.applied_upto:
            return
        kind, timeout_ms = (
            rng.choice([*ChangeKind, ChangeKind.ADD, ChangeKind.REPLACE]),
            rng.choice(COMMAND_TIMEOUTS_MS),
        )
        member = rng.choice(list(world.nodes.values()))
        typo = rng.choice((world.new_endpoint(0), self._pick_member().endpoint)) if rng.random() < 0.25 else ""
        world.count_fault(f"asked carelessly to {kind.name.lower()} a node")
        if changes.requested and rng.random() < 0.15:
            changes.run(rng.choice(changes.requested), timeout_ms)
        elif kind in (ChangeKind.REMOVE, ChangeKind.UPDATE):
            changes.run(ChangeMember(1, kind, member.number, typo or member.endpoint, 0, changes.epoch), timeout_ms)
        elif kind is ChangeKind.REPLACE or len(world.nodes) < MAX_NODES:
            number = member.number if kind is ChangeKind.REPLACE else changes.free_number()
            address = member.endpoint if kind is ChangeKind.REPLACE and rng.random() < 0.5 else ""
            new = changes.new_node(number, address, joined=rng.random() < 0.85 or not self._is_established())
            new.stray = not new.joined
            if rng.random() < 0.2 and (wrong := self._draw_wrong_config(new)).keys() != {number}:
                new.endpoints = dict(sorted(wrong.items()))
            changes.admit(kind, new, timeout_ms, typo)

    def _send_malformed(self) -> None:
        world, rng = self.world, self.rng
        world.count_fault("a malformed request of an operator")
        for node in world.leaders() or [self._pick_member()]:
            number = rng.choice((*BOUNDARY_VALUES, *world.nodes))
            address = rng.choice((*INVALID_ENDPOINTS, f"tcp://{'n' * 240}:7411", self._pick_member().endpoint))
            epoch = rng.choice((self.changes.epoch, self.changes.epoch, rng.choice(BOUNDARY_VALUES)))
            request = ChangeMember(
                rng.choice(BOUNDARY_VALUES), rng.randrange(6), number, address, rng.choice((0, INT_MAX)), epoch
            )
            self.changes.requested.append(request)
            self.changes.send(node, TERMINAL, request)
            self.changes.send(node, TERMINAL, InitCluster(1, limits.TOKENS_ABOVE_MAX + 1))
