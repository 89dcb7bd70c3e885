"""Decides whose packets a node reads, where it sends its own, and when it must give way to an older cluster.

A member is a number and the incarnation of a data directory, both recorded in the log. An address proves nothing, so a
node may try several. Only before version 4 of the state is a founder's incarnation the first one that a peer met.
"""

import enum
from collections.abc import Mapping
from typing import Final

from .. import endpoints, limits
from ..state.records import StateHeader
from ..value import value
from ..wire import versions
from ..wire.codec import INT_MAX
from ..wire.entries import Members
from ..wire.messages import ChangeCheck, ChangeReport, Fetch, Fetched, FetchSnapshot, Membership, Probe, SnapshotChunk
from .membership import voters_of

ESTABLISHED: Final = INT_MAX
"""The age of a cluster that never gives way."""

JOINING: Final = 0
"""The key in a roster, in place of a node, for the identity of the cluster that a waiting node has begun to copy."""

_COPY_REQUESTS: Final = (Fetch, FetchSnapshot)
_FROM_CANDIDATES: Final = (*_COPY_REQUESTS, ChangeReport, Probe)
_BINDING: Final = (ChangeCheck, Fetched, SnapshotChunk)


@value
class NodeFacts:
    """What a node knows about itself and its cluster from its configuration and its data directory."""

    node: int
    cluster: str
    version: str
    endpoints: dict[int, str]  # where clients reach each member
    strict: bool = False  # whether a namespace must be created before it is used
    incarnation: int = 0
    joined: bool = False  # whether it votes only if the log names it: it was started with --join, or restored


@value
class Origin:
    """What a packet says about its sender. `alike`: it has this node's cluster name and member numbers."""

    node: int
    incarnation: int
    cluster: int = 0
    joined: bool = False
    alike: bool = True


class Verdict(enum.Enum):
    """Who the sender of a packet is."""

    MEMBER = enum.auto()
    FIRST_CONTACT = enum.auto()  # a founder that was never met: store its incarnation, then judge again
    CANDIDATE = enum.auto()  # may only copy the log: a new node, or one that must learn that it was removed
    SOURCE = enum.auto()  # any node of the cluster that this one, which has no vote, catches up with
    UNFOUNDED = enum.auto()  # like this one, it belongs to no cluster yet
    STRANGER = enum.auto()  # it has the number of a member, and another directory
    FOREIGN = enum.auto()

    def allows(self, message: object) -> bool:
        """Return whether a role gets this message of such a sender. Only those of members can count as votes."""
        if self is Verdict.SOURCE:
            return not isinstance(message, _COPY_REQUESTS)
        return self is Verdict.MEMBER or (self is Verdict.CANDIDATE and isinstance(message, _FROM_CANDIDATES))

    def binds(self, message: object) -> bool:
        """Return whether a node without a vote must store the sender's cluster before it handles this message.

        Otherwise it could go on with the log of another cluster after a restart.
        """
        return self is Verdict.SOURCE and isinstance(message, _BINDING)


class Admission:
    """One node's view of its peers. All its roles share it: each attribute has one writer, and is replaced as a whole.

    It may be ahead of a role that has not heard of a change yet. That is safe: an acceptor votes only in the epochs in
    which its own directory is a member, and votes count only within their epoch.
    """

    def __init__(self, facts: NodeFacts, roster: Mapping[int, int] | None = None) -> None:
        """Start with the members in `--cluster`. `roster` has the incarnations of founders that this node has met."""
        self.facts = facts
        self.roster = roster if roster is not None else {}
        self.cluster = 0
        """The cluster's identity in the lease state, 0 until it has one."""
        self.clock_ms = 0
        """The lease clock."""
        self._inherited = False  # the state comes from a backup, or from an earlier release
        self._called_by = {JOINING: self.roster[JOINING]} if JOINING in self.roster else {}
        self._planned = Members()
        self._former: dict[int, int] = {}  # the incarnations of the members before the last change
        self._view: tuple[Membership, dict[int, int]] = (Membership(0, (), votes=False), {})
        self._routes: tuple[object, object, dict[int, tuple[str, ...]]] = (None, None, {})
        self.change_members(Membership(0, tuple(sorted(facts.endpoints)), votes=not facts.joined))

    def follow(self, header: StateHeader) -> None:
        """Follow the identity and the age of the lease state."""
        self.cluster, self.clock_ms = header.cluster, header.clock_ms
        restored = header.last_session >= limits.NUMBERS_SKIPPED
        self._inherited |= restored or versions.FIRST < header.version < versions.INCARNATIONS

    def change_members(self, new: Membership) -> None:
        """Follow the durable lease state."""
        self._former = {node: self.incarnation_of(node) for node in self.membership.nodes}
        self._view = new, {voter.node: voter.incarnation for voter in voters_of(new, {})}

    def plan(self, members: Members) -> None:
        """Let the new node of this planned change copy the log; `Members()` ends that."""
        if members != self._planned:
            self._planned = members

    @property
    def membership(self) -> Membership:
        """The members according to the durable lease state."""
        return self._view[0]

    @property
    def waits(self) -> bool:
        """Whether this node has no vote, and may be admitted."""
        return self.facts.joined and not self.membership.votes

    @property
    def called_by(self) -> int:
        """The identity of the only cluster that this node listens to, 0 if none has contacted it."""
        return self.cluster or self._called_by.get(JOINING, 0)

    def bind(self, cluster: int) -> bool:
        """Return whether this node listens to `cluster`. The first one wins, even among threads."""
        return cluster == (self.cluster or self._called_by.setdefault(JOINING, cluster))

    def incarnation_of(self, node: int) -> int:
        """Return the incarnation of a member, 0 if it is not known."""
        recorded = self._view[1].get(node)
        return 0 if recorded is None else recorded or self.roster.get(node, 0)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def judge(self, origin: Origin) -> Verdict:
        """Return who has sent a packet."""
        now, recorded = self._view
        node, own = origin.node, self.cluster
        if node == self.facts.node or (own and origin.cluster not in (0, own)):
            return Verdict.FOREIGN
        if self.facts.joined and not now.votes:
            # The log that it replays names members of long ago, so it cannot go by those.
            if not origin.cluster:
                return Verdict.UNFOUNDED if origin.alike else Verdict.FOREIGN
            return Verdict.SOURCE if self.bind(origin.cluster) else Verdict.FOREIGN
        if origin.incarnation and recorded.get(node) == origin.incarnation:
            return Verdict.MEMBER
        planned = self._planned
        if origin.joined and planned.epoch > now.epoch:
            for voter in planned.voters:
                if (voter.node, voter.incarnation, voter.since) == (node, origin.incarnation, planned.epoch):
                    return Verdict.CANDIDATE
        if node not in recorded and origin.cluster and self._former.get(node) == origin.incarnation != 0:
            return Verdict.CANDIDATE
        # A founder that has missed the start of its cluster must hear a peer whose --cluster follows a later change.
        met = self.roster.get(node)
        if node not in recorded or not (origin.alike or (origin.cluster and (own or met == origin.incarnation))):
            return Verdict.FOREIGN
        if recorded[node] or origin.joined or not origin.incarnation:
            return Verdict.STRANGER
        if met is None:
            return Verdict.FIRST_CONTACT
        return Verdict.MEMBER if met == origin.incarnation else Verdict.STRANGER

    @property
    def age_ms(self) -> int:
        """The lease clock while this node's cluster may be an accident, and `ESTABLISHED` once it cannot.

        A node that has lost its directory and starts with its old options founds a second cluster, by itself or through
        a deployment that runs `lessor init` at every start. That is ruled out if this cluster was restored, changed or
        run by an earlier release, or if three empty founders have all met: a cluster that has lost so many nodes at
        once has lost its majority, too.
        """
        now = self.membership
        changed = now.epoch > 1 or any(voter.since != now.epoch for voter in now.voters)
        deliberate = self.waits or self._inherited or changed or len(now.voters) >= 3
        return ESTABLISHED if deliberate or self.clock_ms >= limits.PROVISIONAL_MS else self.clock_ms

    def is_disowned(self, cluster_name: str, node: int, incarnation: int) -> bool:
        """Return whether a peer that has this member on record takes this node for it, with another directory."""
        facts = self.facts
        return (cluster_name, node) == (facts.cluster, facts.node) and incarnation not in (0, facts.incarnation)

    def gives_way(self, age_ms: int) -> bool:
        """Return whether this node must stop for good when a cluster of this age disowns it."""
        own = self.age_ms
        return own != ESTABLISHED and own <= age_ms

    # --- sending -----------------------------------------------------------------------------------------------------

    @property
    def routes(self) -> dict[int, tuple[str, ...]]:
        """The addresses of each peer: the stored one, a planned one, and that in `--cluster`. Packets go to all.

        It is the same object until they change.
        """
        now, planned = self.membership, self._planned
        of_now, of_planned, routes = self._routes
        if of_now is not now or of_planned is not planned:
            routes = self._find_routes(now, planned)
            self._routes = now, planned, routes
        return routes

    def _find_routes(self, now: Membership, planned: Members) -> dict[int, tuple[str, ...]]:
        found: dict[int, dict[str, None]] = {}
        for voter in (*voters_of(now, {}), *planned.voters):
            found.setdefault(voter.node, {})[voter.endpoint] = None
        for node, endpoint in self.facts.endpoints.items():
            if node in found or (self.facts.joined and not now.votes):
                found.setdefault(node, {})[endpoint] = None
        found.pop(self.facts.node, None)
        own = self.facts.endpoints[self.facts.node]
        # an earlier release may have stored an invalid address
        return {node: tuple([at for at in ats if at != own and endpoints.is_valid(at)]) for node, ats in found.items()}

    def differences(self) -> list[str]:
        """Return a line for each member whose address in `--cluster` is not the stored one."""
        now, configured = self.membership, self.facts.endpoints
        return [
            f"the cluster has stored {voter.endpoint} for node {voter.node}, and --cluster says "
            f"{configured[voter.node]}; both are tried. Correct --cluster, or run `lessor member update {voter.node} "
            f"{configured[voter.node]}`"
            for voter in (now.voters if now.votes else ())
            if voter.endpoint and configured.get(voter.node, voter.endpoint) != voter.endpoint
        ]
