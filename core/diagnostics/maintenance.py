"""Decides whether a node can be stopped without losing the majority."""

from collections.abc import Mapping, Sequence
from itertools import combinations

from ..ballot import quorum
from ..errors import LessorError
from ..wire.requests import StatusResponse
from .conditions import ConditionKind, find_condition, find_outage, prevents_readiness
from .diagnosis import PEER_DISCOVERY_US, diagnose_cluster, filter_members, newest_status


def find_stop_blocker(node: int, responses: Mapping[str, StatusResponse | None], applied_upto: int) -> str:
    """Return why `node` cannot be stopped yet, or "" if a majority of the members can carry on without it.

    A member counts if it votes, follows the leader, is connected to the others, and has applied the latest membership
    change and the log up to `applied_upto`. The caller passes what the cluster had applied at an earlier poll, so a
    busy cluster can qualify.

    Raises:
        LessorError: waiting cannot help.
    """
    conditions = diagnose_cluster(responses)
    if conflict := find_condition(conditions, ConditionKind.TWO_CLUSTERS, ConditionKind.DIVERGED):
        raise LessorError(str(conflict))
    statuses = [status for status in responses.values() if status is not None]
    leader = max(statuses, key=lambda status: status.ballot).leader if statuses else 0
    if outage := find_outage(conditions, leader=leader):
        return outage.cause
    voters = {status.node: status for status in filter_members(statuses)}
    newest = newest_status(statuses)
    listed = [member.node for member in newest.members]
    if node not in listed and all(status.node != node for status in statuses):
        raise LessorError(f"node {node} is not a member; `lessor member list` shows the node IDs")
    size = len(listed)
    if size <= 2 and node in listed:
        raise LessorError(f"a cluster of {size} needs every node; it is unavailable while node {node} is stopped")
    others = [member for member in listed if member != node]
    problems = {member: _find_problem(voters.get(member), leader, applied_upto, newest.epoch) for member in others}
    for condition in conditions:
        if condition.name == ConditionKind.DUPLICATE_MEMBER and condition.node in problems:
            problems[condition.node] = f"has been copied ({condition.name}; run `lessor doctor`)"
    working = [voters[member] for member in others if not problems[member]]
    if any(
        all(_are_connected(*pair) for pair in combinations(group, 2)) for group in combinations(working, quorum(size))
    ):
        return ""
    reasons = [f"node {member} {problem}" for member, problem in problems.items() if problem]
    if len(working) >= quorum(size):
        reasons.append("the other nodes cannot reach each other; run `lessor doctor`")
    return f"{quorum(size)} other nodes are needed, but {', and '.join(reasons) or 'too few responded'}"


def _find_problem(status: StatusResponse | None, leader: int, applied_upto: int, epoch: int) -> str:
    if status is None:
        return "is down, has no vote or cannot be reached from here"
    if condition := next(filter(prevents_readiness, status.conditions), None):
        return f"is not ready ({condition.name})"
    if status.counter("uptime_us", PEER_DISCOVERY_US) < PEER_DISCOVERY_US:
        return "has only just started"
    if status.leader != leader:
        return "does not follow the leader"
    return "is catching up" if status.applied_upto < applied_upto or status.epoch < epoch else ""


def _are_connected(first: StatusResponse, second: StatusResponse) -> bool:
    links: Sequence[tuple[StatusResponse, int]] = ((first, second.node), (second, first.node))
    return all(
        member.heard and not member.unreached
        for status, peer in links
        for member in status.members
        if member.node == peer
    )
