"""An optional final phase: only a majority heals, and it must elect a leader and grant a lease (P12).

The other nodes stay down or cut off for the whole phase, so nothing that they alone know can rescue the majority. If
the members are changing, the phase usually starts in the middle of a change, which some nodes then miss.
"""

from typing import TYPE_CHECKING, Final

from lessor.core.ballot import quorum
from lessor.core.wire.messages import Accept, Fetched, Heartbeat, SnapshotChunk

from .clock import MS
from .node import Node
from .single_fault import STEP_MS, TIMEOUT_MS, start_prober

if TYPE_CHECKING:
    from .world import World

CHANGE_WAIT_MS: Final = 3_000
"""How long the faults go on in the hope that a leader proposes a change."""

REVEAL_CHOSEN_ENTRIES: Final = (Accept, Heartbeat, Fetched, SnapshotChunk)

ATTEMPTS: Final = 20
"""Draws of a majority. One fails if it needs two nodes that have the same endpoint."""


class MajorityPhase:
    """Heals the fewest nodes for which P12 holds, and reports to the checkers how long they take to grant."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.healed: list[Node] = []

    def run(self) -> None:
        world = self.world
        if world.options.members:
            self._run_into_change()
        if not self._extend():
            return
        world.count_fault("only a majority healed")
        if len({known_epoch(node) for node in self.healed}) > 1:
            world.mark("a majority in which a node has missed a change")
        for node in world.all_nodes:
            if node not in self.healed:
                node.isolated = True
                if world.random() < 0.5:
                    node.kept_down = True
                    if node.up:
                        node.crash()
        world.stop_faults()
        for client in world.clients:
            client.app.wind_down()
        self._watch()
        for node in world.all_nodes:
            node.isolated = node.kept_down = False

    def _run_into_change(self) -> None:
        """Stop shortly after a change has been proposed or applied, and keep that news from some nodes."""
        world, rng, changes = self.world, self.world.rng, self.world.member_changes
        epoch, end_us, when_proposed = changes.epoch, world.now_us + CHANGE_WAIT_MS * MS, rng.random() < 0.2
        while world.now_us < end_us and changes.epoch == epoch:
            is_proposed = any(node.proposer.term.sealed for node in world.leaders())
            if is_proposed and when_proposed:
                break
            world.run_until(world.now_us + (50 if is_proposed else MS))
        changes.interrupt()
        share, campaigns = rng.choice((0.6, 1, 1)), rng.random() < 0.5
        for node in changes.epochs[epoch]:
            if node in world.nodes.values() and not node.is_leader and rng.random() < share:
                node.lost_types = REVEAL_CHOSEN_ENTRIES
                if campaigns and node.up:  # the responses mention the new epoch
                    node.lose_peer(node.proposer.leader.node)
        world.run_until(world.now_us + int(rng.choice((5, 400, 400, 400)) * MS * (1 + rng.random())))
        for node in world.all_nodes:
            if node.up and not campaigns and rng.random() < (0.9 if node.lost_types else 0.3):
                node.crash()  # it forgets the planned change, and the new node's address with it
            node.lost_types = ()

    def _extend(self) -> bool:
        """Add nodes until the conditions of P12 hold for the current members. Return False if they cannot."""
        changes = self.world.member_changes
        for _ in range(ATTEMPTS):
            healed = self._with_majority_of(changes.epochs[changes.epoch], self.healed)
            if changes.epoch and all(known_epoch(node) < changes.epoch for node in healed):
                healed = self._with_majority_of(changes.epochs[changes.epoch - 1], healed)
            if all(self.world.hosts.get(node.endpoint) is node and not node.retired for node in healed):
                self.healed = healed
                return True
        return False

    def _with_majority_of(self, members: list[Node], healed: list[Node]) -> list[Node]:
        others = [node for node in members if node not in healed]
        missing = quorum(len(members)) - (len(members) - len(others))
        self.world.rng.shuffle(others)
        if self.world.random() < 0.8:  # the hardest majority: the node that came or went, and those that know least
            epochs, epoch = self.world.member_changes.epochs, self.world.member_changes.epoch
            unchanged = [node for node in epochs[epoch] if node in epochs.get(epoch - 1, ())]
            others.sort(key=lambda node: (node in unchanged, known_epoch(node)))
        return [*healed, *others[: max(0, missing)]]

    def _watch(self) -> None:
        """Run until a lease is granted. A change that was under way may still be chosen, and need more nodes."""
        world, epoch = self.world, self.world.member_changes.epoch
        prober, since_us = start_prober(world), world.now_us
        while not prober.granted_us and world.now_us < since_us + TIMEOUT_MS * MS:
            world.run_until(world.now_us + STEP_MS * MS)
            if world.member_changes.epoch != epoch:
                epoch, since_us = world.member_changes.epoch, world.now_us
                if not self._extend():
                    break
                for node in self.healed:
                    node.isolated = node.kept_down = False
                    world.deploy(node)
                endpoints = prober.client.protocol.endpoints
                endpoints += [node.endpoint for node in self.healed if node.endpoint not in endpoints]
            for checker in world.hooks.majority_waits:
                checker.majority_waits(world.now_us - since_us, self.healed)
        prober.done = True


def known_epoch(node: Node) -> int:
    """Return the epoch that a node has reached, or will start in."""
    return (node.learner.state.header if node.up else node.disk.header()).members.epoch
