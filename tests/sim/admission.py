"""An optional final phase: a node catches up in a healthy world, while a client takes locks at a steady rate.

The node chases a log that keeps growing. The pauses of a random workload would let it arrive by luck.
"""

from collections.abc import Callable
from typing import Final

from lessor.core.effects import Role
from lessor.core.wire.requests import ChangeKind

from .checkers.admission import BEHIND_MS_MAX
from .clock import MS
from .healthy import HealthyPhase
from .member_changes import MAX_NODES
from .node import Node
from .single_fault import TIMEOUT_MS

LIGHT, HEAVY, SNAPSHOT, RETURN = KINDS = range(1, 5)
"""The values of `options.admission`. A new node copies the log under light or heavy traffic, or it needs a snapshot,
which it is slow to install. In the last kind, a member returns after an outage."""

LIGHT_LOCKS_PER_S, HEAVY_LOCKS_PER_S = 20, 100
TTL_MS: Final = 100

BUSY_MS: Final = (2_000, 3_000)
"""The range of time for which the node's learner is busy at first, as with a large state. It outlasts the leader's
first round of catching up, so the node has to prove that it keeps up."""

SLOW_INSTALL_LIMITS: Final = {
    "JOURNAL_RETAIN_SLOTS": 30,
    "INSTALL_SLICE_BYTES": 32,
    "SNAPSHOT_LINGER_MS": 100,
    "JOURNAL_HOLD_REMINDER_MS": 200,
    "JOURNAL_HOLD_MS": 1_000,
}
"""With these, an installation outlasts the time for which a silent peer has the log retained."""


class AdmissionPhase(HealthyPhase):
    """Reports to the checkers for how long the node has been behind."""

    _slow_node: Node | None = None

    def run(self) -> None:
        world, changes = self.world, self.world.member_changes
        world.count_fault("a node that catches up under steady traffic")
        node = world.rng.choice([node for node in world.nodes.values() if not node.is_leader])
        if world.options.admission == RETURN:
            world.undeploy(node)
            self._lock_for(world.rng.randint(*BUSY_MS))
            world.deploy(node)
            target = self.leader.learner.applied_upto + LIGHT_LOCKS_PER_S  # some of it is yet to be written
            self._lock_until(lambda: node.learner.applied_upto >= target)
        else:
            if len(world.nodes) < MAX_NODES and world.random() < 0.5:
                kind, node = ChangeKind.ADD, changes.new_node(changes.free_number())
            else:
                world.undeploy(node)
                kind, node = ChangeKind.REPLACE, changes.new_node(node.number)
            self._lock_for(1_000)
            changes.admit(kind, node, TIMEOUT_MS)
            node.break_machine("hangs", (Role.LEARNER,))
            self._lock_for(world.rng.randint(*BUSY_MS))
            node.repair()
            if world.options.admission == SNAPSHOT:
                self._slow_node = node
                self._lock_until(lambda: is_installing(node))
                end_us = world.now_us + TIMEOUT_MS * MS
                while is_installing(node) and world.now_us < end_us:  # the first installation does not count
                    self._lock()
            self._lock_until(lambda: node.up and node.acceptor.is_voter)
        self._wait_for_grants()

    def _lock_for(self, duration_ms: int) -> None:
        end_us = self.world.now_us + duration_ms * MS
        while self.world.now_us < end_us:
            self._lock()

    def _lock_until(self, has_caught_up: Callable[[], bool]) -> None:
        world, started_us = self.world, self.world.now_us
        while not has_caught_up() and world.now_us - started_us < 2 * BEHIND_MS_MAX * MS:
            for checker in world.hooks.still_behind:
                checker.still_behind(world.now_us - started_us)
            self._lock()

    def _lock(self) -> None:
        """Take a lease that ends by itself, and run until the next one is due."""
        world = self.world
        self.loader.acquire(0, TTL_MS, detached=True)
        locks_per_s = HEAVY_LOCKS_PER_S if world.options.admission == HEAVY else LIGHT_LOCKS_PER_S
        end_us = world.now_us + 1_000 * MS // locks_per_s
        while self._slow_node is not None and world.now_us < end_us:
            if is_installing(self._slow_node):
                self._slow_node.pause(end_us - world.now_us)  # one slice for each lock
            world.run_until(world.now_us + MS)
        world.run_until(end_us)


def is_installing(node: Node) -> bool:
    return node.up and node.learner.installation is not None


def admission_limits(kind: int) -> dict[str, int]:
    """Return the limits of a world with this kind of admission."""
    few_records = {"TOMBSTONES_MAX": 3}  # the checkers keep comparing whole states
    if kind == SNAPSHOT:
        return few_records | SLOW_INSTALL_LIMITS
    return few_records | {"SAVE_EVERY_MS": 20_000}  # or a node that has to wait for a save would often be lucky
