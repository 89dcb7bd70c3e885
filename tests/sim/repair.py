"""The documented recovery from operator mistakes.

Restart each member with the correct options, store the new addresses, and replace or remove any member that has lost
its directory. The world must then converge.
"""

from typing import TYPE_CHECKING, Final

from lessor.core.ballot import quorum
from lessor.core.wire.entries import INITIAL_MEMBERS
from lessor.core.wire.requests import ChangeKind, ChangeMember

from .clock import MS
from .majority import known_epoch
from .member_changes import Command
from .node import Node
from .operator_mistakes import FOREIGN_ID

if TYPE_CHECKING:
    from .world import World

CONTACT_MS: Final = 10_000
"""Longer than any stall plus one greeting interval."""

COMMAND_MS: Final = 30_000
"""The timeout of `lessor member`."""

MAX_STEPS: Final = 15


class Repair:
    """The last phase of a world with operator mistakes."""

    def __init__(self, world: "World") -> None:
        """End the faults and the operator's commands."""
        self.world = world
        self.mistakes, self.changes = world.mistakes, world.member_changes
        world.stop_faults()
        self.changes.finish()

    def run(self) -> None:
        """Fix one problem at a time. Recheck after each, since an interrupted change can still be committed."""
        world, command = self.world, None
        self._wait_for_second_clusters()
        for node in list(world.hosts.values()):
            if node not in (*world.nodes.values(), *self.changes.former):
                world.undeploy(node)
        for _ in range(MAX_STEPS):
            self._start_members()
            if not self._wait_until_stable():
                continue
            if (command := self._next_command()) is None:
                return
            world.wait_until("a command ends", lambda: not self.changes.running, 2 * COMMAND_MS)
        raise world.violation_error("liveness", f"the documented repair does not end: {command}")

    def _wait_for_second_clusters(self) -> None:
        world = self.world
        for node in [node for node in world.hosts.values() if self._is_contacted(node)]:
            end_us = world.now_us + CONTACT_MS * MS
            while self._is_contacted(node) and world.now_us < end_us:
                world.run_until(world.now_us + 20 * MS)
            if self._is_contacted(node):
                for checker in world.hooks.second_cluster_survived:
                    checker.second_cluster_survived(node)

    def _is_contacted(self, node: Node) -> bool:
        """Return whether a node has founded a cluster by accident, at an address where a member looks for a peer."""
        world = self.world
        if not (node.stray and node.up) or node.policy.cluster in (FOREIGN_ID, world.referee.state.header.cluster):
            return False
        views = [member.policy for member in world.nodes.values() if member.up]
        return any(
            view.membership.is_voter and view.incarnation_of(node.number) and node.endpoint in view.routes[node.number]
            for view in views
            if node.number in view.routes
        )

    def _start_members(self) -> None:
        world, mistakes = self.world, self.mistakes
        if self._needs_lost_directory():
            mistakes.lost = None  # the majority is gone with it, so it had better be found again
        correct: dict[int, str] = {}
        for number, address in world.endpoints().items():
            correct[number] = address if address not in correct.values() else world.new_endpoint(number)
        for number, node in world.nodes.items():
            if node.downgraded_since_us is not None:
                world.undeploy(node)
                node.downgraded_since_us = None
            if node is not mistakes.lost:
                mistakes.restart(node, correct)
            else:
                node.endpoints[number] = correct[number]
        self.changes.update_clients()

    def _needs_lost_directory(self) -> bool:
        """Return whether the intact members fall short of the conditions of P12."""
        world, epoch = self.world, self.changes.epoch
        intact = [node for node in world.nodes.values() if node is not self.mistakes.lost]
        previous = self.changes.epochs.get(epoch - 1)
        needs_previous = previous and all(known_epoch(node) < epoch for node in intact)
        if needs_previous and sum(node in previous for node in intact) < quorum(len(previous)):
            return True
        return len(world.nodes) < 3

    def _wait_until_stable(self) -> bool:
        """Wait until no change is planned, and all members follow a leader. Return False if the members change."""
        world, nodes = self.world, self.world.nodes
        intact = [node for node in nodes.values() if node is not self.mistakes.lost]

        def is_stable() -> bool:
            if world.nodes is not nodes:
                return True
            if not all(node.up for node in intact) or len(leaders := world.leaders()) != 1:
                return False
            leader = leaders[0].proposer
            return (
                leader.applied_upto >= leader.term.lead_slot
                and all(node.acceptor.epoch == self.changes.epoch for node in intact)
                and all(node.policy._planned == INITIAL_MEMBERS for node in intact)
                and not (leader.term.change or leader.term.sealed)
            )

        world.wait_until("the members follow a leader, and nothing is left of a change", is_stable, COMMAND_MS)
        return world.nodes is nodes

    def _next_command(self) -> Command | None:
        world, changes, lost = self.world, self.changes, self.mistakes.lost
        for voter in world.referee.state.header.members.voters:
            node = world.nodes[voter.node]
            if node is not lost and voter.endpoint not in ("", node.endpoint):
                world.mark("an address repaired")
                request = ChangeMember(1, ChangeKind.UPDATE, node.number, node.endpoint, 0, changes.epoch)
                return changes.run(request, COMMAND_MS)
        if lost is None or lost not in world.nodes.values():
            return None
        world.mark("a lost directory repaired")
        if world.random() < 0.3:
            return changes.run(ChangeMember(1, ChangeKind.REMOVE, lost.number, "", 0, changes.epoch), COMMAND_MS)
        return changes.admit(ChangeKind.REPLACE, changes.new_node(lost.number, lost.endpoint), COMMAND_MS)
