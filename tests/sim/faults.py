"""Injects network, node and client faults. Per-packet and per-commit faults are in network.py and node.py."""

from typing import TYPE_CHECKING

from lessor.core.effects import Role
from lessor.core.wire.messages import PeerLost

from .clock import MS

if TYPE_CHECKING:
    from .node import Node
    from .world import World

PAUSES_MS = (30, 200, 450, 900, 2500)
"""Spans the leader's stall threshold, the election timeout, and most lease durations."""

SEND_DELAYS_MS = (1, 10, 100, 400)
"""Upper bounds for the delay between two sends of a role."""

SLOW_MS = 20
"""The longest single stall of a slow node."""


class Faults:
    """Injects random faults, weighted by the options, until the world heals."""

    def __init__(self, world: "World") -> None:
        self.world = world
        options = world.options
        weights = {
            self._cut: options.cut,
            self._split: options.split,
            self._heal_links: options.cut + options.split + options.cut_client + options.slow_link,
            self.cut_client: options.cut_client,
            self._kill: options.kill,
            self._stop: options.stop,
            self._stall: options.stall,
            self._stall_leader: options.stall_leader,
            self._suspend: options.suspend,
            self._slow_node: options.slow_node,
            self._rotate: options.rotate,
            self._depose: options.depose,
            self._fail_disk: options.fail_disk,
            self._slow_link: options.slow_link,
            self._stall_client: options.stall_client,
            self._suspend_client: options.suspend_client,
            self._kill_client: options.kill_client,
            self._disconnect_client: options.disconnect_client,
        }
        self.kinds = [kind for kind, weight in weights.items() for _ in range(weight)]

    def begin(self) -> None:
        """Schedule the first fault."""
        if self.kinds and self.world.options.fault_every_ms:
            self._schedule_next()

    def _schedule_next(self) -> None:
        world = self.world
        world.call_at(world.now_us + int(world.options.fault_every_ms * MS * 2 * world.random()), self._inject)

    def _inject(self) -> None:
        if self.world.faults_enabled:
            self.world.rng.choice(self.kinds)()
            self._schedule_next()

    # --- targets -----------------------------------------------------------------------------------------------------

    def _pick_node(self) -> "Node":
        """Return a node, usually one that considers itself leader."""
        world = self.world
        leaders = world.leaders()
        if leaders and world.random() < 0.6:
            return world.rng.choice(leaders)
        return world.nodes[world.rng.choice(world.members)]

    def _draw_pause_us(self) -> int:
        world = self.world
        return int(world.rng.choice(PAUSES_MS) * MS * (0.5 + world.random()))

    # --- the network -------------------------------------------------------------------------------------------------

    def _cut(self) -> None:
        world, rng = self.world, self.world.rng
        node = self._pick_node().number
        others = [other for other in world.members if other != node]
        if not others:
            return
        cut = rng.sample(others, rng.randint(1, len(others)))
        outbound, inbound = rng.choice(((True, True), (True, True), (True, False), (False, True)))
        for other in cut:
            if outbound:
                world.network.cuts[node, other] = None
            if inbound:
                world.network.cuts[other, node] = None
        world.count_fault(f"a node cut off {'both ways' if outbound and inbound else 'one way'}")
        if rng.random() < 0.3:
            for other in cut:
                world.nodes[other].lose_peer(node)

    def _split(self) -> None:
        """Partition nodes and clients into two sides. A few clients can reach both."""
        world, rng = self.world, self.world.rng
        members = list(world.members)
        if len(members) < 2:
            return
        left = rng.sample(members, rng.randint(1, len(members) - 1))
        right = [node for node in members if node not in left]
        outbound, inbound = rng.choice(((True, True), (True, True), (True, False), (False, True)))
        sides = [[*left], [*right]]
        for client in world.clients:
            if rng.random() < 0.8:
                rng.choice(sides).append(client.number)
        for source in sides[0]:
            for target in sides[1]:
                if outbound:
                    world.network.cuts[source, target] = None
                if inbound:
                    world.network.cuts[target, source] = None
        world.count_fault(f"nodes and clients parted {'both ways' if outbound and inbound else 'one way'}")

    def _heal_links(self) -> None:
        network, random = self.world.network, self.world.random
        network.cuts = {link: None for link in network.cuts if random() < 0.25}
        network.extra_delay_us = {link: late for link, late in network.extra_delay_us.items() if random() < 0.5}

    def cut_client(self) -> None:
        world, rng = self.world, self.world.rng
        client = rng.choice(world.clients).number
        for node in world.members:
            outbound, inbound = rng.choice(((True, True), (True, False), (False, True), (False, False)))
            if outbound:
                world.network.cuts[client, node] = None
            if inbound:
                world.network.cuts[node, client] = None
        world.count_fault("a client cut off")

    def _slow_link(self) -> None:
        world, rng = self.world, self.world.rng
        node = self._pick_node().number
        late_us = rng.choice((20, 100, 400)) * MS
        for other in world.members:
            if rng.random() < 0.6:
                world.network.extra_delay_us[node, other] = late_us
            if rng.random() < 0.6:
                world.network.extra_delay_us[other, node] = late_us
        world.count_fault("slow links")

    # --- nodes -------------------------------------------------------------------------------------------------------

    def _kill(self) -> None:
        if self.world.random() < 0.1:
            self._kill_all()
            return
        node = self._pick_node()
        if node.up:
            self.world.count_fault("a node killed")
            node.crash()
            self.world.restart_later(node)

    def _kill_all(self) -> None:
        self.world.count_fault("every node killed")
        for node in self.world.nodes.values():
            if node.up:
                node.crash()
                self.world.restart_later(node)

    def _stop(self) -> None:
        node = self._pick_node()
        if node.up and self.world.now_us >= node.paused_until_us:
            self.world.count_fault("a node stopped in good order")
            node.stop()
            self.world.restart_later(node)

    def _stall(self) -> None:
        node = self._pick_node()
        self.world.count_fault("a node stalled")
        node.pause(self._draw_pause_us())

    def _stall_leader(self) -> None:
        for node in self.world.leaders():
            self.world.count_fault("a leader stalled")
            node.pause(self._draw_pause_us())

    def _suspend(self) -> None:
        node = self._pick_node()
        self.world.count_fault("a node suspended")
        node.pause(self._draw_pause_us(), suspend=True)

    def _slow_node(self) -> None:
        """Let a node run only for short periods, like an overloaded machine."""
        self.world.count_fault("a slow node")
        self._stutter(self._pick_node(), self.world.now_us + 4 * self._draw_pause_us())

    def _stutter(self, node: "Node", until_us: int) -> None:
        world = self.world
        if world.faults_enabled and world.now_us < until_us:
            node.pause(int(SLOW_MS * MS * world.random()))
            runs_us = int(world.random() * MS)
            world.call_at(max(world.now_us, node.paused_until_us) + runs_us, self._stutter, node, until_us)

    def draw_send_delay_us(self, node: "Node", *, rare: bool) -> int:
        """Return the delay between two sends of a batch, usually 0.

        A `rare` batch would hardly ever be hit at the normal rate, so it is delayed half of the time, and an election
        may start during the delay.
        """
        world = self.world
        if world.random() >= (0.5 if rare else world.options.held_up):
            return 0
        world.count_fault("a role held up between two sends")
        if rare and world.random() < 0.5:
            world.call_at(world.now_us, self._force_election, node)
        return 1 + int(world.rng.choice(SEND_DELAYS_MS) * MS * world.random())

    def _force_election(self, node: "Node") -> None:
        if node.up:
            node.hand_over(node.number)
        if node.up:
            node.arrive(Role.PROPOSER, [PeerLost(node.proposer.leader.node)])

    def _depose(self) -> None:
        """Make followers start elections although the leader is healthy: safety must not depend on timeouts."""
        world = self.world
        self.world.count_fault("a healthy leader suspected")
        for node in world.nodes.values():
            if node.up and world.random() < 0.8:
                node.arrive(Role.PROPOSER, [PeerLost(node.proposer.leader.node)])
        if world.random() < 0.5:
            for leader in world.leaders():
                leader.hand_over()

    def _rotate(self, times: int = 0, last: int = 0) -> None:
        """Cut the leader off from its peers, but not from its clients, and let the others elect a new one."""
        world = self.world
        leaders = [node for node in world.leaders() if node.number != last]
        if not world.faults_enabled or not leaders or len(world.members) < 3:
            return
        world.count_fault("a leader cut off that goes on writing")
        leader = world.rng.choice(leaders).number
        world.network.cuts.clear()
        for other in world.members:
            if other != leader:
                world.network.cuts[leader, other] = world.network.cuts[other, leader] = None
                world.nodes[other].lose_peer(leader)
        after_us = int((30 + 400 * world.random()) * MS)
        if times >= 3:
            world.call_at(world.now_us + after_us, world.network.cuts.clear)
        elif world.random() < 0.5:
            world.call_at(world.now_us + after_us, self._rotate, times + 1)
        else:
            self._cut_next_leader(leader, times, 600)

    def _cut_next_leader(self, last: int, times: int, polls_left: int) -> None:
        """Cut off the next leader right after its election, if possible before anybody has its first entry."""
        world = self.world
        if any(node.number != last for node in world.leaders()):
            self._rotate(times + 1, last)
        elif polls_left and world.faults_enabled:
            world.call_at(world.now_us + MS, self._cut_next_leader, last, times, polls_left - 1)

    def _fail_disk(self) -> None:
        world = self.world
        node = self._pick_node()
        roll = world.random()
        if roll < 0.3:
            world.count_fault("a disk that fails")
            node.disk.failing = True
        elif roll < 0.5:
            world.count_fault("a disk that is full")
            node.disk.failing = True
            node.full_until_us = world.now_us + self._draw_pause_us()
        else:
            world.count_fault("a disk that is slow")
            node.slow_disk_until_us = world.now_us + self._draw_pause_us()

    # --- clients -----------------------------------------------------------------------------------------------------

    def _stall_client(self) -> None:
        client = self.world.rng.choice(self.world.clients)
        self.world.count_fault("a client stalled")
        client.pause(self._draw_pause_us())

    def _suspend_client(self) -> None:
        client = self.world.rng.choice(self.world.clients)
        self.world.count_fault("a client suspended")
        client.pause(self._draw_pause_us(), suspend=True)

    def _disconnect_client(self) -> None:
        self.world.count_fault("a client's connections closed")
        self.world.rng.choice(self.world.clients).drop_connections(self._draw_pause_us())

    def _kill_client(self) -> None:
        world = self.world
        client = world.rng.choice(world.clients)
        if client.alive:
            silently = world.random() < 0.4
            world.count_fault("a client's host went silent" if silently else "a client died")
            client.die(silently=silently)
            world.call_at(world.now_us + int(world.random() * 1000 * MS), self.revive, client.number)

    def revive(self, number: int) -> None:
        client = self.world.clients[number - self.world.clients[0].number]
        if not client.alive:
            client.restart()
