"""Detects replicas that have applied different logs, as they can after a node has voted with a rolled-back disk (P1).

A status has only totals and a term, so agreement proves nothing. The comparison is sharpest if the nodes are at the
same slot.
"""

from collections.abc import Sequence
from itertools import permutations

from ..ballot import Ballot
from ..wire import versions
from ..wire.requests import Condition, Counter, StatusResponse
from .conditions import ConditionKind


def to_term_counters(term: Ballot) -> tuple[Counter, Counter]:
    """Return the ballot of the latest `Lead` that a node has applied."""
    return Counter("term_counter", term.counter), Counter("term_node", term.node)


def diagnose_divergence(statuses: Sequence[StatusResponse]) -> list[Condition]:
    """Given statuses of one cluster, return a condition if no single log can explain them."""
    serving = [status for status in statuses if status.state_version >= versions.BASELINE]
    for earlier, later in permutations(serving, 2):
        if earlier.applied_upto <= later.applied_upto and not _can_precede(earlier, later):
            cause = (
                f"nodes {earlier.node} and {later.node} have applied different changes, so a lock can be granted "
                "twice; a member may have run on an old copy of its disk"
            )
            remedy = (
                "replacing a node is not enough: run `lessor backup FILE`, stop all nodes, and restore that backup on "
                "all of them"
            )
            return [ConditionKind.DIVERGED.create(0, cause, remedy)]
    return []


def _can_precede(earlier: StatusResponse, later: StatusResponse) -> bool:
    if earlier.revision > later.revision or earlier.last_token > later.last_token:
        return False
    if _get_term(earlier) > _get_term(later):  # a log's terms only rise
        return False
    is_same_slot = earlier.applied_upto == later.applied_upto
    return not is_same_slot or (earlier.sessions, earlier.held) == (later.sessions, later.held)


def _get_term(status: StatusResponse) -> Ballot:
    return Ballot(status.counter("term_counter"), status.counter("term_node"))
