"""Rolls back a node's disk while a peer has seen a later journal position. The node must not vote.

The copy is taken at a random point of the fault phase. Once the faults have ended and all nodes are up, the node is
killed and restarted on the copy, and must stop itself. It then comes back on its latest disk, and the run continues.

With membership changes, the copy may predate other members or the node's own admission.
"""

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from lessor.core.members.membership import resolve_membership
from lessor.core.paxos.rollback import JournalRolledBack, next_boot_id, was_rolled_back
from lessor.core.wire.messages import JournalPosition

from .clock import MS
from .disk import Disk

if TYPE_CHECKING:
    from .node import Node
    from .world import World

SETTLE_MS = 500
"""How long restarted nodes get to reconnect after the faults end."""

DETECTION_TIMEOUT_MS = 1_500
"""How long the node may run on its copy, provided that it does not vote."""


class DiskRollback:
    """Copies one disk of a world and restores it."""

    def __init__(self, world: "World") -> None:
        """Pick the disk with a separate generator, so that the rest of the world is unaffected."""
        self.world = world
        self.rng = random.Random(world.options.older_copy)
        self.number = self.rng.choice(world.members)
        self.node: Node | None = None  # that the copy is of
        self.copy: Disk | None = None
        self.must_not_vote = False
        """Whether the node is running on the copy while a peer has seen a later position."""

    def begin(self) -> None:
        """Schedule the copy."""
        if self.world.options.older_copy:
            self.world.call_at(int(self.world.options.duration_ms * MS * self.rng.random()), self._make_copy)

    def _make_copy(self) -> None:
        node = self.world.nodes.get(self.number)
        if node is not None and node.disk.boots:
            self.node, self.copy = node, replace(node.disk, votes=dict(node.disk.votes), failing=False)

    def on_join(self, node: "Node") -> None:
        """Randomly switch to a newly admitted node, with an empty disk as its copy."""
        if self.world.options.older_copy and self.world.faults_enabled and self.rng.random() < 0.5:
            self.number, self.node, self.copy = node.number, node, Disk()

    def roll_back(self) -> None:
        """Start the node on its copy, and later on its newest disk again."""
        world, node, copy = self.world, self.node, self.copy
        if node is None or copy is None or world.nodes.get(self.number) is not node:
            return
        members = copy.header().members
        old_membership = resolve_membership(
            members, tuple(node.endpoints), self.number, node.incarnation, joined=node.joined
        )
        if old_membership.nodes == (self.number,):
            return  # it would lead alone, and contact no peer
        world.run_until(world.now_us + SETTLE_MS * MS)
        boots = (*copy.boots, JournalPosition(next_boot_id(copy.boots, 0.5), copy.position))
        awake = [other for other in world.nodes.values() if other.up and world.now_us >= other.paused_until_us]
        peer = (node.number, node.incarnation)
        others = [other for other in awake if other.policy.incarnation_of(node.number) == node.incarnation]
        positions = [other.links.journals.positions(peer) for other in others if other is not node]
        if not node.up or not any(was_rolled_back(boots, position) for position in positions):
            return
        world.count_fault("a disk put back to an older copy")
        former = [stopped for stopped in world.member_changes.former if stopped.up]
        for stopped in (node, *former):  # the copy may name former members: they would respond
            stopped.crash()
        newest, node.disk = node.disk, copy
        propagated, world.propagated_errors = world.propagated_errors, (*world.propagated_errors, JournalRolledBack)
        self.must_not_vote = True
        try:
            node.start()
            world.run_until(world.now_us + DETECTION_TIMEOUT_MS * MS)
        except JournalRolledBack as error:
            if error.node != self.number:
                raise
            world.mark("a node stopped that had forgotten something")
        finally:
            world.propagated_errors = propagated
        self.must_not_vote = False
        if node.up:
            node.crash()
        node.disk = newest
        for restarted in (node, *former):
            world._start_if_down(restarted, restarted.boot)
