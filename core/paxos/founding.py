"""Founds a cluster explicitly, from nodes that were started with `--join` on empty directories (`lessor init`).

The node with the lowest ID writes the initial state, which names every member's directory. Founding is that single
write, so it is atomic and cannot happen twice. The other nodes copy the state like any lagging node.
"""

import hashlib
from collections.abc import Mapping

from .. import limits
from ..errors import BadRequest
from ..state.machine import StateMachine
from ..state.records import StateHeader
from ..wire import versions
from ..wire.entries import Members, Voter
from ..wire.messages import FoundCluster, Greeting
from ..wire.results import truncate_detail
from .admission import Admission


def initial_members(endpoints: Mapping[int, str], incarnations: Mapping[int, int]) -> Members:
    """Return the initial members of a cluster that an operator founds or restores."""
    return Members(1, tuple([Voter(node, endpoints[node], incarnations[node], 1) for node in sorted(endpoints)]))


def initial_state(found: FoundCluster) -> StateMachine:
    """Return the initial state of a new cluster. It counts as slot 1, so that empty nodes are behind it."""
    return StateMachine(
        StateHeader(
            applied_upto=1,
            last_token=found.tokens_above,
            version=versions.LATEST,
            cluster=found.cluster,
            members=found.members,
        )
    )


class Founding:
    """Exchanges greetings with the peers, to verify that all are empty and configured alike before founding."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self._facts = facts = admission.settings
        members = ",".join(f"{node}={endpoint}" for node, endpoint in sorted(facts.endpoints.items()))
        self._settings = f"--cluster-name {facts.cluster} --cluster {members}" + " --strict-namespaces" * facts.strict
        self._peers = [node for node in sorted(facts.endpoints) if node != facts.node]
        self._greetings: dict[int, tuple[Greeting, int]] = {}  # by peer: the latest one, and when it arrived

    @property
    def can_found(self) -> bool:
        """Whether this node can still become a founder."""
        return self._admission.is_joining and not self._admission.bound_cluster

    def greeting(self, peer: int, now_ms: int) -> Greeting:
        """Return the greeting for a peer."""
        facts, admission = self._facts, self._admission
        if self.can_found:
            obstacle = truncate_detail(self._describe_missing_peer(now_ms) or self._describe_conflict(now_ms))
            return Greeting(facts.cluster, peer, 0, 0, facts.incarnation, self._settings, obstacle)
        incarnation = admission.incarnation_of(peer) if admission.membership.is_voter else 0
        return Greeting(facts.cluster, peer, incarnation, admission.age_ms)

    def receive(self, peer: int, greeting: Greeting, now_ms: int) -> None:
        """Record a peer's greeting."""
        if peer in self._peers and self.can_found:
            self._greetings[peer] = greeting, now_ms

    def found(self, tokens_above: int, now_ms: int, uptime_ms: int) -> FoundCluster | str:
        """Return the message that founds the cluster, or a description of what it is still waiting for.

        Raises:
            BadRequest: an operator must change something first.
        """
        facts = self._facts
        if tokens_above > limits.TOKENS_ABOVE_MAX:
            raise BadRequest(f"--tokens-above must be at most {limits.TOKENS_ABOVE_MAX}, got {tokens_above}")
        if not facts.joined:
            raise BadRequest(_not_waiting_message(facts.node))
        if facts.node != min(facts.endpoints):
            raise BadRequest(f"only node {min(facts.endpoints)}, which has the lowest number, founds the cluster")
        if not self.can_found:
            raise BadRequest(self._already_bound_message())
        if conflict := self._describe_conflict(now_ms):
            raise BadRequest(conflict)
        greetings = self._fresh_greetings(now_ms)
        obstacles = [self._describe_missing_peer(now_ms), *[greeting.obstacle for greeting in greetings.values()]]
        if uptime_ms < limits.FOUNDING_LISTEN_MS:
            obstacles.append(f"node {facts.node} has just started, and listens for an existing cluster")
        if any(obstacles):
            return next(filter(None, obstacles))
        incarnations = {node: greeting.incarnation for node, greeting in greetings.items()}
        members = initial_members(facts.endpoints, incarnations | {facts.node: facts.incarnation})
        # As random as the incarnations. At most 53 bits, so that a JSON number represents it exactly.
        digest = hashlib.sha256(str([voter.incarnation for voter in members.voters]).encode()).digest()
        cluster = 1 + int.from_bytes(digest[:7], "big") % (2**53 - 1)
        if not self._admission.bind(cluster):
            raise BadRequest(self._already_bound_message())
        return FoundCluster(cluster, members, tokens_above)

    def _already_bound_message(self) -> str:
        node = self._facts.node
        return (
            f"an existing cluster has contacted node {node} as one of its members: run `lessor member replace {node}` "
            "there. If that cluster is gone for good, start the node again on an empty directory"
        )

    def _fresh_greetings(self, now_ms: int) -> dict[int, Greeting]:
        latest = sorted(self._greetings.items())
        return {peer: greeting for peer, (greeting, at_ms) in latest if now_ms - at_ms < limits.GREETING_VALID_MS}

    def _describe_missing_peer(self, now_ms: int) -> str:
        current, facts = self._fresh_greetings(now_ms), self._facts
        for peer in self._peers:
            if peer not in current:
                return (
                    f"node {facts.node} has not heard from node {peer}: is it running, and can it reach "
                    f"{facts.endpoints[facts.node]} and the three ports above it?"
                )
        return ""

    def _describe_conflict(self, now_ms: int) -> str:
        for peer, greeting in self._fresh_greetings(now_ms).items():
            if not greeting.incarnation:
                return _not_waiting_message(peer)
            if greeting.settings != self._settings:
                return (
                    f"node {self._facts.node} runs with `{self._settings}`, and node {peer} with "
                    f"`{greeting.settings}`: start all nodes with the same options"
                )
        return ""


def _not_waiting_message(node: int) -> str:
    return (
        f"node {node} does not wait to be initialized: it was started without --join, or belongs to a cluster already. "
        "Start every node with --join on an empty directory"
    )
