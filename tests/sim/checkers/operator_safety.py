"""Whatever an operator does, only members count, only requested changes happen, and the right cluster survives."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lessor.core.ballot import Ballot
from lessor.core.effects import Send
from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.entries import Entry, Members
from lessor.core.wire.messages import VersionQuery
from lessor.core.wire.requests import ChangeKind

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class OperatorSafety(Checker):
    """Checks the rules of bootstrap, admission, membership changes and upgrades, which P1 to P13 do not cover."""

    guarantee = "operated"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.first_query_us: dict[Ballot, int] = {}

    def accepted_as_member(self, node: "Node", sender: "Node") -> None:
        """The sender's incarnation must be a member in the epoch that the receiver knows."""
        epoch = node.policy.membership.epoch
        members = self.world.member_changes.epochs[epoch]
        if sender not in members and node in self.world.nodes.values():
            raise self.fail(f"node {node.number} mistakes an unknown node for node {sender.number} in epoch {epoch}")

    def yielded(self, node: "Node") -> None:
        """Only a node that was replaced or removed, or has founded a second cluster, may stop."""
        if node in self.world.nodes.values():
            raise self.fail(f"an unknown node has stopped node {node.number}")

    def second_cluster_survived(self, node: "Node") -> None:
        """It should have stopped at the first contact."""
        raise self.fail(f"node {node.number} has founded a second cluster, and runs on although it is contacted")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """A change must match a request, and store an address that its node has listened on."""
        changes = self.world.member_changes
        if not isinstance(entry, Members) or entry.epoch != changes.epoch:
            return
        before, after = changes.epochs[entry.epoch - 1], changes.epochs[entry.epoch]
        differing = {node.number for node in (*before, *after) if (node in before) != (node in after)}
        stored = {voter.node: voter.endpoint for voter in entry.voters}
        for request in changes.requested:
            if request.epoch != entry.epoch - 1 or differing != (
                {request.node} if request.kind != ChangeKind.UPDATE else set()
            ):
                continue
            node = self.world.nodes.get(request.node)
            if node is None or request.kind == ChangeKind.REMOVE:
                if node is None and request.kind == ChangeKind.REMOVE:
                    return
                continue
            reachable = stored[request.node] in node.past_endpoints
            if reachable and request.endpoint.strip() in ("", stored[request.node]):
                return
        raise self.fail(f"nobody has requested this change, or its node was never at that address: {entry}")

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """The version must not be raised if a member has run the previous release since before the leader's query."""
        proposer, world = node.proposer, self.world
        if proposer.version == versions.LATEST or not world.options.careless or not node.is_leader:
            return
        if any(type(send.message) is VersionQuery for send in sends):
            self.first_query_us.setdefault(proposer.ballot, world.now_us)
        if proposer.term.version_upgrade._proposed == versions.LATEST:
            queried_us = self.first_query_us.get(proposer.ballot, world.now_us)
            for peer in world.member_changes.epochs[proposer.epoch]:
                if peer.downgraded_since_us is not None and peer.downgraded_since_us < queried_us:
                    raise self.fail(f"node {node.number} raises the version while node {peer.number} cannot read it")
