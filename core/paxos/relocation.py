"""Keeps a node that may be a copy away from the cluster that it was copied from.

If `--cluster` differs from the stored address for every member, then the whole cluster has moved, or its machines were
copied, or the options are only stale. Copies that dialed the stored addresses would supersede the originals there (see
`rollback.py`). Such a node therefore *withholds* the stored addresses from its own packets and from its clients, until
it knows that they lead to its own cluster:

- All of them do, if a probe to its own stored address arrives at this very process.
- A member's does, if that member announces it. A node never announces an address that it withholds.

The set is fixed at startup, so that updating one member's address among the copies does not expose the others'.
"""

from collections.abc import Mapping

from ..wire.messages import Membership


def find_withheld(membership: Membership, node: int, configured: Mapping[int, str]) -> dict[int, str]:
    """Return the addresses to withhold, by member, given the membership that the node has started with."""
    stored = {voter.node: voter.endpoint for voter in membership.voters if voter.endpoint}
    if not (membership.is_voter and node in stored and configured[node]):
        return {}
    return {} if any(configured.get(member) == address for member, address in stored.items()) else stored
