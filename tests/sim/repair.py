"""What the manual tells an operator to do after mistakes.

Start each member with the right options, store the new addresses, and replace or remove a member whose directory is
gone. Afterwards the world must converge.
"""

from typing import TYPE_CHECKING, Final

from lessor.core.wire.entries import NO_CHANGE
from lessor.core.wire.requests import Change, ChangeMember

from .careless import FOREIGN_ID
from .clock import MS
from .member_changes import Command
from .node import Node

if TYPE_CHECKING:
    from .world import World

CONTACT_MS: Final = 10_000
"""Longer than any stall, and a greeting."""

COMMAND_MS: Final = 30_000
"""The timeout of `lessor member`."""

STEPS_MOST: Final = 15


class Repair:
    """The last phase of a world with a careless operator."""

    def __init__(self, world: "World") -> None:
        """End the faults and the operator's commands."""
        self.world = world
        self.careless, self.changes = world.careless, world.member_changes
        world.mend()
        self.changes.finish()

    def run(self) -> None:
        """Repair one thing after another. An interrupted change may still follow at any time, so look again."""
        world, command = self.world, None
        self._wait_for_second_clusters()
        for node in list(world.hosts.values()):
            if node not in (*world.nodes.values(), *self.changes.former):
                world.unseat(node)
        for _ in range(STEPS_MOST):
            self._start_members()
            if not self._wait_for_rest():
                continue
            if (command := self._next_command()) is None:
                return
            world.demand("a command ends", lambda: not self.changes.running, 2 * COMMAND_MS)
        raise world.violated("liveness", f"the documented repair does not end: {command}")

    def _wait_for_second_clusters(self) -> None:
        world = self.world
        for node in [node for node in world.hosts.values() if self._is_contacted(node)]:
            end_us = world.now_us + CONTACT_MS * MS
            while self._is_contacted(node) and world.now_us < end_us:
                world.run_until(world.now_us + 20 * MS)
            if self._is_contacted(node):
                for checker in world.hooks.second_cluster_runs:
                    checker.second_cluster_runs(node)

    def _is_contacted(self, node: Node) -> bool:
        """Return whether a node has founded a cluster by accident, at an address where a member looks for a peer."""
        world = self.world
        if not (node.stray and node.up) or node.admission.cluster in (FOREIGN_ID, world.referee.state.header.cluster):
            return False
        views = [member.admission for member in world.nodes.values() if member.up]
        return any(
            view.membership.votes and view.incarnation_of(node.number) and node.endpoint in view.routes[node.number]
            for view in views
            if node.number in view.routes
        )

    def _start_members(self) -> None:
        world, careless = self.world, self.careless
        if len(world.nodes) < 3:
            careless.lost = None  # the majority is gone with it, so it had better be found again
        right: dict[int, str] = {}
        for number, at in world.endpoints().items():
            right[number] = at if at not in right.values() else world.new_endpoint(number)
        for number, node in world.nodes.items():
            if node.older_since_us is not None:
                world.unseat(node)
                node.older_since_us = None
            if node is not careless.lost:
                careless.restart(node, right)
            else:
                node.endpoints[number] = right[number]
        self.changes.tell_clients()

    def _wait_for_rest(self) -> bool:
        """Wait until no change is planned, and all members follow a leader. Return False if the members change."""
        world, nodes = self.world, self.world.nodes
        present = [node for node in nodes.values() if node is not self.careless.lost]

        def at_rest() -> bool:
            if world.nodes is not nodes:
                return True
            if not all(node.up for node in present) or len(leaders := world.leaders()) != 1:
                return False
            leader = leaders[0].proposer
            return (
                leader.applied_upto >= leader.term.lead_slot
                and all(node.acceptor.epoch == self.changes.epoch for node in present)
                and all(node.admission._planned == NO_CHANGE for node in present)
                and not (leader.term.change or leader.term.sealed)
            )

        world.demand("the members follow a leader, and nothing is left of a change", at_rest, COMMAND_MS)
        return world.nodes is nodes

    def _next_command(self) -> Command | None:
        world, changes, lost = self.world, self.changes, self.careless.lost
        for voter in world.referee.state.header.members.voters:
            node = world.nodes[voter.node]
            if node is not lost and voter.endpoint not in ("", node.endpoint):
                world.mark("an address repaired")
                request = ChangeMember(1, Change.UPDATE, node.number, node.endpoint, 0, changes.epoch)
                return changes.run(request, COMMAND_MS)
        if lost is None or lost not in world.nodes.values():
            return None
        world.mark("a lost directory repaired")
        if world.random() < 0.3:
            return changes.run(ChangeMember(1, Change.REMOVE, lost.number, "", 0, changes.epoch), COMMAND_MS)
        return changes.admit(Change.REPLACE, changes.new_node(lost.number, lost.endpoint), COMMAND_MS)
