"""Whose packets a node accepts, where it sends its own, and when it must yield to an older cluster.

A member is identified by its node ID and the incarnation of its data directory, both recorded in the log. An address
proves nothing, so a node is free to try several addresses for a peer, apart from those in `relocation.py`. Before state
version 4, each peer instead trusts the first incarnation that it sees for each initial member.

Only members may vote, but a chosen entry is the same wherever it comes from (P1). A node therefore learns chosen
entries from any node of its cluster, member or not. Otherwise, a node that has missed a membership change might reject
the only nodes that know of it (P12).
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
from ..wire.messages import (
    ChangeCheck,
    ChangeReport,
    Fetch,
    Fetched,
    FetchSnapshot,
    LaterEpoch,
    Membership,
    PeerHello,
    Probe,
    SnapshotChunk,
)
from .membership import describe_missing_cluster, resolve_voters
from .relocation import WithheldAddresses

ESTABLISHED: Final = INT_MAX
"""The age reported by an established cluster, which never yields to another."""

JOINING: Final = 0
"""A reserved roster key (not a node ID) under which a joining node records which cluster it has started copying."""

_CHOSEN_ENTRIES: Final = (Fetched, SnapshotChunk)
_NON_VOTER_MESSAGES: Final = (*_CHOSEN_ENTRIES, Fetch, FetchSnapshot, ChangeReport, Probe)
_REQUIRES_BINDING: Final = (*_CHOSEN_ENTRIES, ChangeCheck)


@value
class NodeSettings:
    """A node's settings, from its configuration and its data directory."""

    node: int
    cluster: str
    version: str
    endpoints: dict[int, str]  # where clients reach each member; "" for a node that was started without --cluster
    strict: bool = False  # whether a namespace must be created before it is used
    incarnation: int = 0
    joined: bool = False  # whether it waited at its first start or was restored, and so votes only if listed
    awaits_init: bool = False  # whether it waits while empty but has no --cluster, and so may become a cluster of one


@value
class Origin:
    """What a packet says about its sender. `same_config` means the same cluster name and member IDs as this node."""

    node: int
    incarnation: int
    cluster: int = 0
    joined: bool = False
    same_config: bool = True
    epoch: int = 0
    addresses: tuple[str, ...] = ()  # where the sender can be reached; only in a hello


class SenderKind(enum.Enum):
    MEMBER = enum.auto()
    FIRST_CONTACT = enum.auto()  # an initial member not seen before: store its incarnation, then classify it again
    NON_VOTER = enum.auto()  # may only copy the log: a new node, or one that must learn that it was removed
    AHEAD = enum.auto()  # unknown to this node, but in a later epoch of its cluster: it may supply chosen entries
    CATCH_UP_SOURCE = enum.auto()  # any node in the cluster, as long as this node has joined and has no vote
    UNINITIALIZED = enum.auto()  # like this node, it belongs to no cluster yet
    UNKNOWN_INCARNATION = enum.auto()  # it has a member's ID, but a different data directory
    FOREIGN = enum.auto()

    def allows(self, message: object) -> bool:
        """Return whether to deliver a message from this kind of sender. Only members' messages can count as votes."""
        if self is SenderKind.AHEAD:
            return isinstance(message, _CHOSEN_ENTRIES)
        if self is SenderKind.NON_VOTER:
            return isinstance(message, _NON_VOTER_MESSAGES)
        return self in (SenderKind.MEMBER, SenderKind.CATCH_UP_SOURCE)

    def requires_cluster_binding(self, message: object) -> bool:
        """Return whether a non-voting node must store the sender's cluster before it handles this message.

        Otherwise, after a restart, it could resume copying from a different cluster's log.
        """
        return self is SenderKind.CATCH_UP_SOURCE and isinstance(message, _REQUIRES_BINDING)


class PeerPolicy:
    """A node's view of its peers, shared by all roles: each attribute has one writer and is replaced atomically.

    This view may reflect a membership change that some role has not seen yet. That is safe: each change starts a new
    epoch, an acceptor votes in an epoch only if that epoch's membership includes its node with its current data
    directory, and a vote counts only in the epoch in which it was cast.
    """

    def __init__(self, settings: NodeSettings, roster: Mapping[int, int] | None = None) -> None:
        """Start with the members in `--cluster`. `roster` maps each initial member to its first-seen incarnation."""
        self.settings = settings
        self.roster = roster if roster is not None else {}
        self.cluster = 0  # the cluster's identity in the lease state, or 0 until it has one
        self.clock_ms = 0  # the lease clock
        self._inherited = False  # the state comes from a backup or an earlier release
        self._binding = {JOINING: self.roster[JOINING]} if JOINING in self.roster else {}
        self._was_voter = False  # whether this node has been a voting member at any time since it started
        self._planned = Members()
        self._former_incarnations: dict[int, int] = {}  # the incarnations of the members before the last change
        self._view: tuple[Membership, dict[int, int]] = (Membership(0, (), is_voter=False), {})
        self._ahead: tuple[Origin, ...] = ()  # the last nodes that said hello from a later epoch
        self._routes: tuple[object, object, object, object, dict[int, tuple[str, ...]]] = (None, None, None, None, {})
        self.withheld = WithheldAddresses(settings.node, settings.endpoints)
        self.change_members(Membership(0, tuple(sorted(settings.endpoints)), is_voter=not settings.joined))

    def load_members(self, stored: Membership) -> None:
        """Adopt the membership that the node has started with."""
        self.withheld.suspect(stored)
        self.change_members(stored)

    def update_cluster(self, header: StateHeader) -> None:
        self.cluster, self.clock_ms = header.cluster, header.clock_ms
        self._inherited |= header.is_restored or versions.FIRST < header.version < versions.INCARNATIONS

    def change_members(self, new: Membership) -> None:
        """Adopt the membership in the saved lease state."""
        if self.settings.joined and not (new.is_voter or self._was_voter):
            self.withheld.suspect(new)
        self.withheld.retire_replaced(new)
        self._former_incarnations = {node: self.incarnation_of(node) for node in self.membership.nodes}
        self._view = new, {voter.node: voter.incarnation for voter in resolve_voters(new, {})}
        self._was_voter |= new.is_voter

    def plan(self, members: Members) -> None:
        """Allow the new node in a planned change to copy the log. Passing `Members()` revokes this."""
        if members != self._planned:
            self._planned = members

    @property
    def membership(self) -> Membership:
        """The members according to the durable lease state."""
        return self._view[0]

    @property
    def is_joining(self) -> bool:
        """Whether this node is waiting to be admitted as a voting member."""
        return self.settings.joined and not self.membership.is_voter

    @property
    def is_being_admitted(self) -> bool:
        """Whether a leader is checking a change that admits this node. A non-voter follows no other plan."""
        return self.is_joining and self._planned.epoch > self.membership.epoch

    @property
    def is_removed(self) -> bool:
        """Whether this node is known to have lost its vote. One that has joined forgets this when it restarts."""
        return self._was_voter and not self.membership.is_voter

    @property
    def bound_cluster(self) -> int:
        """The identity of the only cluster that this node accepts packets from, or 0 if no cluster has made contact."""
        return self.cluster or self._binding.get(JOINING, 0)

    def bind(self, cluster: int) -> bool:
        """Atomically bind this node to `cluster` if it is unbound. Return whether it is now bound to `cluster`."""
        return cluster == (self.cluster or self._binding.setdefault(JOINING, cluster))

    def incarnation_of(self, node: int) -> int:
        """Return the incarnation of a member, or 0 if it is unknown."""
        recorded = self._view[1].get(node)
        return 0 if recorded is None else recorded or self.roster.get(node, 0)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def classify(self, origin: Origin) -> SenderKind:
        kind = self._classify_by_membership(origin)
        is_rejected = kind is SenderKind.FOREIGN or kind is SenderKind.UNKNOWN_INCARNATION
        return SenderKind.AHEAD if is_rejected and self._is_ahead(origin) else kind

    def receive_hello(self, origin: Origin, hello: PeerHello) -> LaterEpoch | None:
        """If the sender is in a later epoch, record its addresses and return the news for the proposer."""
        if origin.cluster and hello.to_incarnation == self.settings.incarnation != 0:
            self.bind(origin.cluster)  # an initial member may have missed the slot that assigned the identity
        self.withheld.reclaim(origin.addresses)
        is_withheld = origin.node in self.withheld.find(self.membership)
        if is_withheld and self.classify(origin) in (SenderKind.MEMBER, SenderKind.CATCH_UP_SOURCE):
            self.withheld.receive_announcement(origin.node, origin.addresses, self.membership)
        if not self._is_ahead(origin):
            return None
        if origin not in self._ahead:
            others = [other for other in self._ahead if other.incarnation != origin.incarnation]
            self._ahead = (origin, *others)[: limits.NODES_MAX]
        return LaterEpoch(origin.node, origin.epoch)

    def _is_ahead(self, origin: Origin) -> bool:
        is_peer = origin.node != self.settings.node and origin.cluster == self.bound_cluster != 0
        return is_peer and origin.epoch > self.membership.epoch

    def _classify_by_membership(self, origin: Origin) -> SenderKind:
        membership, recorded = self._view
        node, own = origin.node, self.cluster
        if node == self.settings.node or (own and origin.cluster not in (0, own)):
            return SenderKind.FOREIGN
        if self.settings.joined and not membership.is_voter:
            # The log that this node is replaying lists outdated members, so that list cannot be trusted.
            if not origin.cluster:
                return SenderKind.UNINITIALIZED if origin.same_config else SenderKind.FOREIGN
            return SenderKind.CATCH_UP_SOURCE if self.bind(origin.cluster) else SenderKind.FOREIGN
        if origin.incarnation and recorded.get(node) == origin.incarnation:
            return SenderKind.MEMBER
        planned = self._planned
        if origin.joined and planned.epoch > membership.epoch:
            for voter in planned.voters:
                if (voter.node, voter.incarnation, voter.since) == (node, origin.incarnation, planned.epoch):
                    return SenderKind.NON_VOTER
        if node not in recorded and origin.cluster and self._former_incarnations.get(node) == origin.incarnation != 0:
            return SenderKind.NON_VOTER
        # Either node's --cluster option may have been updated after a membership change, so that the two differ.
        # That is allowed if both have the same cluster identity. An initial member that was down when the identity was
        # assigned must still catch up, so if only one of them has it, an incarnation that was seen before will do.
        first_seen = self.roster.get(node)
        is_known = (origin.cluster and own) or ((origin.cluster or own) and first_seen == origin.incarnation)
        if node not in recorded or not (origin.same_config or is_known):
            return SenderKind.FOREIGN
        if recorded[node] or origin.joined or not origin.incarnation:
            return SenderKind.UNKNOWN_INCARNATION
        if first_seen is None:
            return SenderKind.FIRST_CONTACT
        return SenderKind.MEMBER if first_seen == origin.incarnation else SenderKind.UNKNOWN_INCARNATION

    @property
    def age_ms(self) -> int:
        """The lease clock time, or `ESTABLISHED` once this cluster can no longer be an accidental duplicate.

        A node that has lost its directory and restarts with its old options bootstraps a second cluster, on its own or
        through a deployment that runs `lessor init` on every start. This cluster cannot be such a duplicate if it was
        restored, reconfigured or run by an earlier release.

        It also counts as established once its state records three or more initial members. They are recorded only after
        every one of them has responded, and each began with an empty directory. For this cluster to be a duplicate, the
        original would have had to lose all of those directories at once, and with them its majority (unless it had
        since more than doubled in size).
        """
        membership = self.membership
        changed = membership.epoch > 1 or any(voter.since != membership.epoch for voter in membership.voters)
        deliberate = self.is_joining or self._inherited or changed or len(membership.voters) >= 3
        return ESTABLISHED if deliberate or self.clock_ms >= limits.PROVISIONAL_MS else self.clock_ms

    def is_incarnation_mismatch(self, origin: Origin, cluster_name: str, node: int, incarnation: int) -> bool:
        """Return whether a peer's record of a member has this node's ID but a different data directory.

        The record of a peer that has missed a membership change proves nothing: it may name this node's predecessor.
        """
        own = self.settings
        if origin.cluster == self.cluster and origin.epoch < self.membership.epoch:
            return False
        return (cluster_name, node) == (own.cluster, own.node) and incarnation not in (0, own.incarnation)

    def must_yield(self, age_ms: int) -> bool:
        """Return whether this node must stop permanently when a cluster of this age rejects its incarnation."""
        own = self.age_ms
        return own != ESTABLISHED and own <= age_ms

    # --- sending -----------------------------------------------------------------------------------------------------

    @property
    def addresses(self) -> tuple[str, ...]:
        """This node's configured and stored addresses, which it announces in its hellos."""
        node, membership = self.settings.node, self.membership
        has_stored = membership.is_voter and node not in self.withheld.find(membership)
        stored = [voter.endpoint for voter in membership.voters if voter.node == node and has_stored]
        return tuple(filter(endpoints.is_valid, dict.fromkeys((self.settings.endpoints[node], *stored))))

    @property
    def routes(self) -> dict[int, tuple[str, ...]]:
        """Each peer's stored, planned and configured (`--cluster`) addresses. Packets are sent to all of them.

        A node in a later epoch is also tried at the addresses that it has announced, until this node has caught up. The
        same dict is returned until the addresses change.
        """
        membership, planned, ahead = self.membership, self._planned, self._ahead
        trusted = self.withheld.trusted_pairs
        cached_membership, cached_plan, cached_ahead, cached_trusted, routes = self._routes
        if (
            cached_membership is not membership
            or cached_plan is not planned
            or cached_ahead is not ahead
            or cached_trusted is not trusted
        ):
            routes = self._find_routes(membership, planned, ahead)
            self._routes = membership, planned, ahead, trusted, routes
        return routes

    def _find_routes(
        self, membership: Membership, planned: Members, ahead: tuple[Origin, ...]
    ) -> dict[int, tuple[str, ...]]:
        candidates: dict[int, dict[str, None]] = {}
        for voter in (*resolve_voters(membership, {}), *planned.voters):
            candidates.setdefault(voter.node, {})[voter.endpoint] = None
        for origin in ahead:
            if origin.epoch > membership.epoch:
                candidates.setdefault(origin.node, {}).update(dict.fromkeys(origin.addresses))
        for node, endpoint in self.settings.endpoints.items():
            if node in candidates or (self.settings.joined and not membership.is_voter):
                candidates.setdefault(node, {})[endpoint] = None
        candidates.pop(self.settings.node, None)
        own = self.settings.endpoints[self.settings.node]

        def is_usable(address: str) -> bool:  # an earlier release may have stored an invalid address
            return address != own and endpoints.is_valid(address) and self.withheld.may_dial(address, membership)

        return {node: tuple(filter(is_usable, addresses)) for node, addresses in candidates.items()}

    def describe_missing_options(self) -> str:
        """Return a warning if this node runs without `--cluster`, although it is not a single server."""
        membership, node = self.membership, self.settings.node
        is_single = membership.nodes == (node,) and (membership.is_voter or self.settings.awaits_init)
        if self.settings.endpoints[node] or is_single:
            return ""
        return "; ".join(describe_missing_cluster(node, membership.voters))
