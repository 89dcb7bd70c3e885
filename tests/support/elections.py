"""Finds the current leader. On a machine that stalls, another node may be elected at any time."""

from collections.abc import Iterable

from lessor.client.ops.status import query_status
from lessor.core.ballot import Ballot

from .waiting import until


def leading_ballot(endpoints: Iterable[str]) -> Ballot:
    """Wait for a leader and return its ballot: `node` is the leader, and `counter` grows with each election."""
    addresses = list(endpoints)

    def known() -> Ballot | None:
        status = query_status(addresses, 60)
        return status.ballot if status.healthy else None

    return until(known, "a majority that knows a leader")
