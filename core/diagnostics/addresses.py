"""Explains problems with the members' addresses, including those that `core/paxos/relocation.py` withholds."""

from ..wire.requests import StatusResponse


def describe_rival(endpoint: str, status: StatusResponse | None, leader: StatusResponse) -> str:
    """Given the status at a member's new address, return why `leader` must not contact it, or "" if it may.

    An original and its copy have the same identity, but different leaders. So, briefly, may two members.
    """
    if status is None or status.identity != leader.identity or not status.leader or status.ballot == leader.ballot:
        return ""
    return (
        f"node {status.node} at {endpoint} follows a different leader, so it may belong to another copy of this "
        "cluster, which this change would damage; check the address and --endpoints"
    )
