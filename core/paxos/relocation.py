"""Keeps a node that may be a copy away from the cluster that it was copied from.

If `--cluster` differs from the stored address for every member, then the whole cluster has moved, or its machines were
copied, or the options are only stale. Copies that dialed the stored addresses would supersede the originals there (see
`rollback.py`). Such a node therefore *withholds* the stored addresses from its own packets and from its clients, until
it knows that they lead to its own cluster:

- All of them do, if a probe to its own stored address arrives at this very process.
- A member's does, if that member announces it. A node never announces an address that it withholds.

A node that joins the copies withholds the addresses that it finds in their log in the same way. The leader replaces all
withheld addresses in its first change of members. If some were left, a node that restarted would no longer withhold
them, and the originals would even adopt the copies' log, as it is in a later epoch.
"""

from collections.abc import Mapping
from dataclasses import replace

from ..wire.entries import Members
from ..wire.messages import Membership


def find_withheld(membership: Membership, node: int, configured: Mapping[int, str]) -> dict[int, str]:
    """Return the addresses to withhold, by member, given a membership that the node has started with or is joining."""
    stored = {voter.node: voter.endpoint for voter in membership.voters if voter.endpoint}
    if not configured[node] or any(configured.get(member) == address for member, address in stored.items()):
        return {}
    if not membership.is_voter:  # an address under its ID is its predecessor's
        return {member: address for member, address in stored.items() if member != node}
    return stored if node in stored else {}


def replace_withheld(members: Members, withheld: Mapping[int, str], configured: Mapping[int, str]) -> Members:
    """Return planned members with the addresses from `--cluster` instead of the withheld ones."""
    voters = [
        replace(voter, endpoint=configured.get(voter.node, voter.endpoint))
        if withheld.get(voter.node) == voter.endpoint
        else voter
        for voter in members.voters
    ]
    return replace(members, voters=tuple(voters))
