"""Whatever an operator does: only members count, changes are those requested, and the right cluster survives."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from lessor.core.ballot import Ballot
from lessor.core.effects import Send
from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.entries import Entry, Members
from lessor.core.wire.messages import VersionQuery
from lessor.core.wire.requests import Change

from .base import Checker

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class Operated(Checker):
    """In addition to P1 to P11: founding, admission, changes of members and upgrades keep their rules."""

    promise = "operated"

    def __init__(self, world: "World") -> None:
        """Start before the first query."""
        super().__init__(world)
        self.first_query_us: dict[Ballot, int] = {}

    def took_for_member(self, node: "Node", sender: "Node") -> None:
        """The sender must be a member in the epoch that the receiver knows, with this very directory."""
        epoch = node.admission.membership.epoch
        members = self.world.member_changes.epochs[epoch]
        if sender not in members and node in self.world.nodes.values():
            raise self.fail(f"node {node.number} takes a stranger for node {sender.number} in epoch {epoch}")

    def gave_way(self, node: "Node") -> None:
        """Only a node that was replaced or removed, or has founded a second cluster, may stop."""
        if node in self.world.nodes.values():
            raise self.fail(f"a stranger has stopped node {node.number}")

    def second_cluster_runs(self, node: "Node") -> None:
        """It should have stopped at the first contact."""
        raise self.fail(f"node {node.number} has founded a second cluster, and runs on although it is contacted")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """A change is exactly one that was requested, and stores an address at which its node has listened."""
        changes = self.world.member_changes
        if not isinstance(entry, Members) or entry.epoch != changes.epoch:
            return
        before, now = changes.epochs[entry.epoch - 1], changes.epochs[entry.epoch]
        differing = {node.number for node in (*before, *now) if (node in before) != (node in now)}
        stored = {voter.node: voter.endpoint for voter in entry.voters}
        for request in changes.requested:
            if request.epoch != entry.epoch - 1 or differing != (
                {request.node} if request.kind != Change.UPDATE else set()
            ):
                continue
            node = self.world.nodes.get(request.node)
            if node is None or request.kind == Change.REMOVE:
                if node is None and request.kind == Change.REMOVE:
                    return
                continue
            reachable = stored[request.node] in node.has_listened_at
            if reachable and request.endpoint.strip() in ("", stored[request.node]):
                return
        raise self.fail(f"nobody has requested this change, or its node was never at that address: {entry}")

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """The version does not rise while a member has run an older release since before the leader asked."""
        proposer, world = node.proposer, self.world
        if proposer.version == versions.LATEST or not world.options.careless or not node.leads:
            return
        if any(type(send.message) is VersionQuery for send in sends):
            self.first_query_us.setdefault(proposer.ballot, world.now_us)
        if proposer.term.version_upgrade._proposed == versions.LATEST:
            asked_us = self.first_query_us.get(proposer.ballot, world.now_us)
            for peer in world.member_changes.epochs[proposer.epoch]:
                if peer is not node and peer.older_since_us is not None and peer.older_since_us < asked_us:
                    raise self.fail(f"node {node.number} raises the version while node {peer.number} cannot read it")
