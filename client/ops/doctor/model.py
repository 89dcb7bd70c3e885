"""The data model of `lessor doctor`: probe results, the cluster they describe, and findings."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from ....core.diagnostics.conditions import FAULT, WARNING
from ....core.diagnostics.diagnosis import diagnose_cluster, filter_members, newest_status
from ....core.wire.access import KeyInfo
from ....core.wire.requests import Condition, StatusResponse
from ....core.wire.results import MarkPage
from ...operations import Namespace, Pinned
from ...sansio.work.reading import Reading
from ..blocks import Block
from ..status import ClusterStatus, NodeStatus

GOOD: Final = "good"
LEVELS: Final = (FAULT, WARNING, GOOD)

SECURITY: Final = "security"
TOKENS: Final = "tokens"
WORK: Final = "work"
ADVISORY_CHECKS: Final = (SECURITY, TOKENS, WORK)
"""Their warnings never affect the exit code. A trusted network is a supported set-up, tokens cannot be lowered, and a
failed job is not a fault of the cluster."""


@dataclass(frozen=True, slots=True)
class JobMarker:
    """The mark or the lease of a job's `min_hold`."""

    namespace: str
    path: tuple[str, ...]
    expires_in: float


@dataclass(frozen=True, slots=True)
class Quotas:
    """Whatever can have a quota, as far as the client's key may see it."""

    namespaces: Sequence[Namespace] = ()
    keys: Sequence[KeyInfo] = ()
    marks: Mapping[str, MarkPage] = field(default_factory=dict)
    """The totals of the namespaces that are nearly full."""
    are_keys_hidden: bool = False


@dataclass(frozen=True, slots=True)
class BlockedNames:
    """What can block a name without a running holder, as far as the client's key may see it."""

    blocks: Sequence[Block] = ()
    markers: Sequence[JobMarker] = ()
    pins: Sequence[Pinned] = ()
    error: str = ""
    """Why they could not be listed."""


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The raw observations from probing a cluster."""

    user_endpoints: tuple[str, ...]
    nodes: tuple[NodeStatus, ...]
    """The latest status of the user's endpoints and of the members discovered through them."""
    earlier: tuple[NodeStatus, ...] = ()
    """A slightly earlier sample, used to measure clock rates."""
    unresolved: tuple[str, ...] = ()
    """Host names that could not be resolved."""
    feeds: tuple[str, ...] = ()
    """The endpoints whose event feed is reachable."""
    wall_ns: int = 0
    """The offset of the local wall clock from `awake_ns`."""
    names: BlockedNames = field(default_factory=BlockedNames)
    quotas: Quotas = field(default_factory=Quotas)
    empty_replica: Condition | None = None
    """Set if a host name leads to an empty server as well as to one that has data."""
    is_anonymous: bool = False
    """Whether the probe had neither a key nor the secret."""
    work: Reading = field(default_factory=lambda: Reading(()))
    unreliable_locks: str = ""
    """Why the file locks in a local directory cannot be trusted, if they cannot."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the report: an observation, its cause and the fix."""

    level: str
    check: str
    text: str
    remedy: str = ""
    node: int = 0
    endpoint: str = ""
    condition: str = ""
    """The condition's name in docs/operations/conditions.md. Empty for the doctor's own checks."""


class ProbedCluster:
    """The largest group of probed nodes that share a cluster identity. Ties go to the first group."""

    def __init__(self, probe: ProbeResult) -> None:
        self.probe = probe
        responses = [(node, node.response) for node in dict.fromkeys(probe.nodes) if node.response is not None]
        identity_by_name: dict[str, str | int] = {
            status.cluster: status.identity for _, status in responses if status.identity
        }
        groups: dict[str | int, list[NodeStatus]] = {}
        for node, status in responses:
            # A node reports no identity while its state is at version 1, as before it has caught up. In that case,
            # fall back to the cluster name.
            key = status.identity or identity_by_name.get(status.cluster, status.cluster)
            groups.setdefault(key, []).append(node)
        self.nodes = max(groups.values(), key=len, default=[])
        """The nodes in this cluster that responded."""
        self.foreign_nodes = [node for node, _ in responses if node not in self.nodes]
        self._responses = [node.response for node in self.nodes if node.response is not None]

    @cached_property
    def statuses(self) -> dict[int, StatusResponse]:
        """The status of each member by node ID. Excludes non-voting nodes, which can share a member's ID."""
        return {status.node: status for status in filter_members(self._responses)}

    @cached_property
    def conditions(self) -> tuple[Condition, ...]:
        """The conditions of the cluster and its nodes. Empty if no node responded."""
        nodes = tuple(node for node in self.probe.nodes if node not in self.foreign_nodes)
        return diagnose_cluster(ClusterStatus(nodes).by_endpoint) if self.nodes else ()

    @cached_property
    def members(self) -> dict[int, str]:
        """The address of each member by node ID. Empty if no node responded."""
        if not self._responses:
            return {}
        return {member.node: member.endpoint for member in newest_status(self._responses).members}

    @cached_property
    def unresponsive(self) -> list[int]:
        return [node_id for node_id in self.members if node_id not in self.statuses]

    def node_id_at(self, endpoint: str) -> int:
        """Return the ID of the member at `endpoint`, or 0 if there is none."""
        return next((node_id for node_id, address in self.members.items() if address == endpoint), 0)

    def peers_in_contact(self, node_id: int) -> list[int]:
        """Return the IDs of the peers that have recently heard from a node."""
        return [
            peer_id
            for peer_id, status in self.statuses.items()
            if peer_id != node_id and any(member.node == node_id and member.heard for member in status.members)
        ]


def format_nodes(node_ids: Iterable[int]) -> str:
    """Format node IDs for use in a sentence.

    >>> format_nodes([1]), format_nodes([1, 2, 3])
    ('node 1', 'nodes 1, 2 and 3')
    """
    *others, last = map(str, sorted(node_ids))
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"
