"""Keeps a node that may be a copy away from the cluster that it was copied from.

If `--cluster` differs from the stored address for every member, then the whole cluster has moved, or its machines were
copied, or the options are only stale. Copies that dialed the stored addresses would supersede the originals there (see
`rollback.py`). Such a node therefore *withholds* the stored addresses from its own packets and from its clients, until
it knows that they lead to its own cluster:

- All of them do, if a probe to its own stored address arrives at this very process.
- A member's does, if that member announces it. A node never announces an address that it withholds.

Behind NAT, the probe may never arrive. A node therefore also stops withholding once a majority of the members, not
counting itself, or else its only peer, have announced their stored addresses. Each of those already dials all stored
addresses, so if they are copies, the original has no majority left to protect. One announcement is not enough: a single
copy that dials the originals costs them only one member, and must not make the other copies follow it.

A node that joins the copies withholds the addresses that it finds in their log in the same way. The leader replaces all
withheld addresses in its first change of members, or refuses the change. If some were left, a node that restarted would
no longer withhold them, and the originals would even adopt the copies' log, as it is in a later epoch. Once replaced,
an address can be given to a member again, but only after a node has announced it. The originals never contact their
copies, so that node is not one of them. This is remembered until the leader restarts.
"""

from collections.abc import Collection, Mapping, Sequence

from .. import endpoints
from ..ballot import quorum
from ..effects import Role
from ..errors import BadRequest
from ..wire.codec import INT_MAX
from ..wire.entries import Members
from ..wire.messages import Membership, Probe
from ..wire.requests import ChangeMember


class WithheldAddresses:
    """The stored addresses that one node withholds, as pairs of a member and its address.

    All roles read this, so each attribute has one writer and is replaced atomically.
    """

    def __init__(self, node: int, configured: Mapping[int, str]) -> None:
        self._node = node
        self._configured = configured
        # The learner writes this. A pair stays, with the epoch that replaced it, for roles that are still behind.
        self._suspect_until: dict[tuple[int, str], int] = {}
        self.trusted_pairs: frozenset[tuple[int, str]] = frozenset()  # written by the proposer, as are the next two
        self._reclaimed: frozenset[str] = frozenset()  # replaced addresses that a node has announced since
        self._probe: Probe | None = None

    def suspect(self, membership: Membership) -> None:
        """Examine a membership that the node has started with or is joining, before any role uses it."""
        stored = {voter.node: voter.endpoint for voter in membership.voters if voter.endpoint}
        if not self._configured[self._node] or stored.items() & self._configured.items():
            return
        if not membership.is_voter:
            stored.pop(self._node, None)  # an address under its ID is its predecessor's
        elif self._node not in stored:
            return
        self._suspect_until = self._suspect_until | dict.fromkeys(stored.items(), INT_MAX)

    def retire_replaced(self, membership: Membership) -> None:
        """Stop withholding the addresses that a new membership no longer has, from its epoch on."""
        stored = {(voter.node, voter.endpoint) for voter in membership.voters}
        self._suspect_until = {
            pair: until if pair in stored else min(until, membership.epoch)
            for pair, until in self._suspect_until.items()
        }

    def find(self, membership: Membership) -> dict[int, str]:
        """Return the withheld addresses of these members."""
        return {
            node: address
            for node, address in self._find_suspect(membership)
            if (node, address) not in self.trusted_pairs
        }

    def _find_suspect(self, membership: Membership) -> list[tuple[int, str]]:
        stored = [(voter.node, voter.endpoint) for voter in membership.voters]
        return [pair for pair in stored if membership.epoch < self._suspect_until.get(pair, 0)]

    def may_dial(self, address: str, membership: Membership) -> bool:
        return address in self._configured.values() or address not in self.find(membership).values()

    def receive_announcement(self, node: int, addresses: Sequence[str], membership: Membership) -> None:
        """Handle the addresses in a member's hello."""
        withheld = self.find(membership)
        if node not in withheld or withheld[node] not in addresses:
            return
        trusted = self.trusted_pairs | {(node, withheld[node])}
        others = [(voter.node, voter.endpoint) for voter in membership.voters if voter.node != self._node]
        if len(trusted.intersection(others)) >= min(quorum(len(membership.voters)), len(others)):
            trusted = trusted.union(withheld.items())
        self.trusted_pairs = trusted

    def reclaim(self, addresses: Sequence[str]) -> None:
        """Handle the addresses in any node's hello, since one that is about to join is no member yet."""
        if found := {address for address in addresses if self.is_unclaimed(address)}:
            self._reclaimed |= found

    def is_unclaimed(self, address: str) -> bool:
        """Return whether an address was replaced while it was withheld, and nothing has shown it to be safe since."""
        is_known = address in self._reclaimed or address in self._configured.values()
        return not is_known and any(
            pair[1] == address and until != INT_MAX and pair not in self.trusted_pairs
            for pair, until in self._suspect_until.items()
        )

    def make_own_probe(self, random: float) -> Probe:
        """Return the message to send to this node's own withheld address. `random` identifies the process."""
        self._probe = self._probe or Probe(self._node, 1 + int(random * 2**53), int(Role.PROPOSER))
        return self._probe

    def receive_own_probe(self, probe: Probe) -> None:
        """Handle a probe with this node's ID, which may also come from a copy of it."""
        if probe == self._probe:
            self.trusted_pairs = frozenset(self._suspect_until)


def check_not_withheld(
    request: ChangeMember, withheld: Mapping[int, str], configured: Mapping[int, str], leader: int
) -> None:
    """Raise `BadRequest` if a change asks for an address that the leader must not dial."""
    address = request.endpoint.strip()
    for node, stored in withheld.items():
        if address == stored and (node == request.node or address not in configured.values()):
            raise BadRequest(
                f"{address} is already stored for node {node}, but node {leader} avoids it, because its --cluster "
                "differs for every member; correct --cluster, or first store the addresses from there with `lessor "
                "member update`"
            )


def describe_unclaimed(node: int, address: str) -> str:
    return (
        f"node {node} has not contacted the leader from {address}, a former address that may still belong to a cluster "
        f"which this one was copied from; start node {node} there, with that address and its peers' in --cluster"
    )


def find_replacements(
    members: Members, withheld: Mapping[int, str], configured: Mapping[int, str], leader: int, heard: Collection[int]
) -> dict[int, str]:
    """Return the address from `--cluster` for each planned member that still has a withheld one.

    Raises `BadRequest` unless there is one for all of them. A member that is down and unlisted gets a name that
    never resolves (RFC 6761), or else two such members would prevent each other's removal. Tools reject an empty one.
    """
    nodes = [voter.node for voter in members.voters if withheld.get(voter.node) == voter.endpoint]
    for node in nodes:
        if node not in configured and node in heard:
            raise BadRequest(describe_bad_replacement("it is not listed there", node, withheld[node], leader))
        if endpoints.is_wildcard(configured.get(node, "")):  # probes would pass if all nodes share a machine
            problem = f"{configured[node]} is an address to listen on, which belongs in --bind"
            raise BadRequest(describe_bad_replacement(problem, node, withheld[node], leader))
    return {node: configured.get(node, f"tcp://unknown-{node}.invalid:{endpoints.DEFAULT_PORT}") for node in nodes}


def describe_bad_replacement(problem: str, node: int, stored: str, leader: int, alternative: str = "") -> str:
    return (
        f"the --cluster of node {leader}, the leader, differs for every member, so this change would also replace "
        f"{stored} with the address that it gives for node {node}, but {problem}; {alternative}first run "
        f"`lessor member update {node} ENDPOINT`, or correct that --cluster and restart node {leader}"
    )
