"""Bootstraps a cluster from nodes that wait on empty directories (`lessor init`).

The node with the lowest ID writes the initial state, which identifies every member's data directory. Bootstrapping is
that single write, so it is atomic and cannot happen twice. The other nodes then catch up like any lagging node.
"""

import hashlib
from collections.abc import Mapping

from .. import limits
from ..errors import BadRequest
from ..state.machine import StateMachine
from ..state.records import StateHeader
from ..state.restore import safe_counter_start
from ..wire import versions
from ..wire.entries import Members, Voter
from ..wire.messages import BootstrapCluster, PeerHello
from ..wire.results import truncate_detail
from .peer_policy import PeerPolicy


def initial_members(endpoints: Mapping[int, str], incarnations: Mapping[int, int]) -> Members:
    return Members(1, tuple([Voter(node, endpoints[node], incarnations[node], 1) for node in sorted(endpoints)]))


def initial_state(request: BootstrapCluster) -> StateMachine:
    """Return the initial state of a new cluster. It counts as slot 1, so the other nodes have to fetch it.

    Its version is the baseline, because some of those nodes may be running the previous release.
    """
    return StateMachine(
        StateHeader(
            applied_upto=1,
            last_token=request.tokens_above,
            revision=request.start_revision,
            start_revision=request.start_revision,
            version=versions.BASELINE,
            cluster=request.cluster,
            members=request.members,
        )
    )


def continued_state(tokens_above: int) -> StateMachine:
    """Return the state that every founder of a cluster starts with, to continue an earlier one's tokens.

    It also counts as slot 1. A node that joined later and only replayed the log would derive other tokens (P1).
    """
    return StateMachine(StateHeader(applied_upto=1, last_token=tokens_above))


def single_server_state(node: int, incarnation: int, counters_above: int) -> StateMachine:
    """Return the state of a single server that has started on an empty directory, and does not wait.

    Tokens and revisions start at `counters_above`, so that neither can be mistaken for a predecessor's (P5).
    """
    members = Members(0, (Voter(node, "", incarnation),))
    return initial_state(BootstrapCluster(_derive_cluster_id(members), members, counters_above, counters_above))


def _derive_cluster_id(members: Members) -> int:
    """The ID gets its randomness from the incarnations. It is limited to 53 bits to fit exactly in a JSON number."""
    digest = hashlib.sha256(str([voter.incarnation for voter in members.voters]).encode()).digest()
    return 1 + int.from_bytes(digest[:7], "big") % (2**53 - 1)


class Bootstrapper:
    """Exchanges hellos with the peers to verify that all are empty and identically configured before bootstrapping."""

    def __init__(self, policy: PeerPolicy) -> None:
        self._policy = policy
        self._settings = settings = policy.settings
        members = ",".join(f"{node}={endpoint}" for node, endpoint in sorted(settings.endpoints.items()))
        strict = " --strict-namespaces" if settings.strict else ""
        self._options = f"--cluster-name {settings.cluster} --cluster {members}{strict}"
        self._peers = [node for node in sorted(settings.endpoints) if node != settings.node]
        self._hellos: dict[int, tuple[PeerHello, int]] = {}  # each peer's latest hello and its arrival time

    @property
    def can_bootstrap(self) -> bool:
        """Whether this node can still become an initial member of a new cluster."""
        return self._policy.is_joining and not self._policy.bound_cluster

    def hello(self, peer: int, now_ms: int) -> PeerHello:
        settings, policy = self._settings, self._policy
        if self.can_bootstrap:
            blocker = truncate_detail(self._describe_missing_peer(now_ms) or self._describe_conflict(now_ms))
            return PeerHello(
                settings.cluster,
                peer,
                to_incarnation=0,
                age_ms=0,
                incarnation=settings.incarnation,
                settings=self._options,
                blocker=blocker,
            )
        incarnation = policy.incarnation_of(peer) if policy.membership.is_voter else 0
        return PeerHello(settings.cluster, peer, incarnation, policy.age_ms)

    def receive(self, peer: int, hello: PeerHello, now_ms: int) -> None:
        if peer in self._peers and self.can_bootstrap:
            self._hellos[peer] = hello, now_ms

    def bootstrap(self, tokens_above: int, now_ms: int, uptime_ms: int, wall_ms: int) -> BootstrapCluster | str:
        """Return the message that bootstraps the cluster, or a description of what this node is still waiting for.

        Tokens start from `wall_ms`, so that fences accept them after those of a predecessor (P5). So do the revisions
        of a single server, which has no peer to tell it of one.

        Raises:
            BadRequest: bootstrapping cannot proceed without operator action.
        """
        settings = self._settings
        if tokens_above > limits.TOKENS_ABOVE_MAX:
            raise BadRequest(f"--tokens-above must be at most {limits.TOKENS_ABOVE_MAX}, got {tokens_above}")
        has_lost_options = not (settings.endpoints[settings.node] or settings.awaits_init)
        if has_lost_options and self.can_bootstrap:
            raise BadRequest(_lost_options_message(settings.node))
        if not settings.joined or has_lost_options:
            raise BadRequest(_not_waiting_message(settings.node))
        if settings.node != min(settings.endpoints):
            raise BadRequest(f"only node {min(settings.endpoints)}, which has the lowest ID, can bootstrap the cluster")
        if not self.can_bootstrap:
            raise BadRequest(self._already_bound_message())
        if conflict := self._describe_conflict(now_ms):
            raise BadRequest(conflict)
        hellos = self._fresh_hellos(now_ms)
        blockers = [self._describe_missing_peer(now_ms), *[hello.blocker for hello in hellos.values()]]
        if uptime_ms < limits.BOOTSTRAP_LISTEN_MS:
            blockers.append(f"node {settings.node} has just started and is listening for an existing cluster")
        if blocker := next(filter(None, blockers), ""):
            return blocker
        incarnations = {node: hello.incarnation for node, hello in hellos.items()}
        members = initial_members(settings.endpoints, incarnations | {settings.node: settings.incarnation})
        cluster = _derive_cluster_id(members)
        if not self._policy.bind(cluster):
            raise BadRequest(self._already_bound_message())
        start = safe_counter_start(0, wall_ms)
        return BootstrapCluster(cluster, members, max(tokens_above, start), start if settings.awaits_init else 0)

    def _already_bound_message(self) -> str:
        node = self._settings.node
        return (
            f"an existing cluster has contacted node {node} as one of its members; run `lessor member replace {node}` "
            "there. If that cluster is gone for good, restore its backup. Without one, stop its clients, restart "
            "every node with --join on an empty directory, and pass --tokens-above if its clock was ever ahead"
        )

    def _fresh_hellos(self, now_ms: int) -> dict[int, PeerHello]:
        latest = sorted(self._hellos.items())
        return {peer: hello for peer, (hello, at_ms) in latest if now_ms - at_ms < limits.HELLO_VALID_MS}

    def _describe_missing_peer(self, now_ms: int) -> str:
        hellos, settings = self._fresh_hellos(now_ms), self._settings
        for peer in self._peers:
            if peer not in hellos:
                return (
                    f"node {settings.node} has not heard from node {peer}; check that node {peer} is running at "
                    f"{settings.endpoints[peer]} and can reach node {settings.node} on the three ports above "
                    f"{settings.endpoints[settings.node]}"
                )
        return ""

    def _describe_conflict(self, now_ms: int) -> str:
        for peer, hello in self._fresh_hellos(now_ms).items():
            if not hello.incarnation:
                return _not_waiting_message(peer)
            if hello.settings != self._options:
                return (
                    f"node {self._settings.node} is running with `{self._options}`, but node {peer} is running with "
                    f"`{hello.settings}`; start all nodes with the same options"
                )
        return ""


def _lost_options_message(node: int) -> str:
    return (
        f"node {node} was first started to wait for a cluster, but is now running with neither --join nor --cluster. "
        "Restart it with --join, and with the full --cluster unless it is a single server. Then run `lessor init` again"
    )


def _not_waiting_message(node: int) -> str:
    return (
        f"node {node} is not waiting to be initialized: it has formed a cluster by itself or already belongs to "
        "one. Check with `lessor status` on its host. If clients have used that cluster, keep its data, and admit "
        "the empty nodes with `lessor member replace`, or restore a backup if its majority is lost. Start every node "
        "with --join and the full --cluster on an empty directory only if no client has"
    )
