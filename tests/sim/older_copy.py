"""Restores a disk from an older copy while a peer remembers more: this node must not vote.

The copy is made at some moment of the fault phase. When the faults are over and all nodes run, one of them is killed
and started on its copy. It must stop by itself. Then it returns on its newest disk, and the world goes on.

If members change, the copy may be from before some of them joined, or from before the node itself was admitted.
"""

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from lessor.core.paxos.membership import resolve_membership
from lessor.core.paxos.rollback import JournalRolledBack, next_life, was_rolled_back
from lessor.core.wire.messages import JournalMark

from .clock import MS
from .disk import Disk

if TYPE_CHECKING:
    from .node import Node
    from .world import World

SETTLE_MS = 500
"""The time after the faults until restarted nodes are heard again."""

PATIENCE_MS = 1_500
"""How long the node may run on its copy, provided that it does not vote."""


class OlderCopy:
    """Copies one disk of a world and restores it."""

    def __init__(self, world: "World") -> None:
        """Draw the disk and the moment from separate random numbers."""
        self.world = world
        self.luck = random.Random(world.options.older_copy)
        self.number = self.luck.choice(world.members)
        self.node: Node | None = None  # that the copy is of
        self.copy: Disk | None = None
        self.votes_count = False
        """Whether the node runs on the copy while a peer remembers more."""

    def begin(self) -> None:
        """Plan the copy."""
        if self.world.options.older_copy:
            self.world.at(int(self.world.options.duration_ms * MS * self.luck.random()), self._make_copy)

    def _make_copy(self) -> None:
        node = self.world.nodes.get(self.number)
        if node is not None and node.disk.lives:
            self.node, self.copy = node, replace(node.disk, votes=dict(node.disk.votes), failing=False)

    def joined(self, node: "Node") -> None:
        """Perhaps copy the disk of a node that is to be admitted, instead of another one."""
        if self.world.options.older_copy and self.world.faulty and self.luck.random() < 0.5:
            self.number, self.node, self.copy = node.number, node, Disk()

    def put_back(self) -> None:
        """Start the node on its copy, and later on its newest disk again."""
        world, node, copy = self.world, self.node, self.copy
        if node is None or copy is None or world.nodes.get(self.number) is not node:
            return
        members = copy.lease_state().header.members
        then = resolve_membership(members, tuple(node.endpoints), self.number, node.incarnation, joined=node.joined)
        if then.nodes == (self.number,):
            return  # it would lead alone, and ask nobody
        world.run_until(world.now_us + SETTLE_MS * MS)
        lives = (*copy.lives, JournalMark(next_life(copy.lives, 0.5), copy.position))
        awake = [other for other in world.nodes.values() if other.up and world.now_us >= other.paused_until_us]
        peer = (node.number, node.incarnation)
        others = [other for other in awake if other.admission.incarnation_of(node.number) == node.incarnation]
        marks = [other.links.journals.of(peer) for other in others if other is not node]
        if not node.up or not any(was_rolled_back(lives, heard) for heard in marks):
            return
        world.count_fault("a disk put back to an older copy")
        former = [gone for gone in world.member_changes.former if gone.up]
        for gone in (node, *former):  # the copy may name former members: they would answer
            gone.crash()
        newest, node.disk = node.disk, copy
        passing, world.passing = world.passing, (*world.passing, JournalRolledBack)
        self.votes_count = True
        try:
            node.start()
            world.run_until(world.now_us + PATIENCE_MS * MS)
        except JournalRolledBack as forgot:
            if forgot.node != self.number:
                raise
            world.mark("a node stopped that had forgotten something")
        finally:
            world.passing = passing
        self.votes_count = False
        if node.up:
            node.crash()
        node.disk = newest
        for back in (node, *former):
            world._start_if_down(back, back.life)
