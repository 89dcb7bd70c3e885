"""Derives the conditions of a node and of a cluster, each with its cause and remedy. Nothing else guesses at them.

A node diagnoses itself, and sends the result with its status. Whoever has the status of several nodes knows more than
each of them about who is a member and who runs, so `diagnose_cluster` derives those conditions again, by the same
rules, and takes all others as they are.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from ..ballot import quorum
from ..effects import Role
from ..value import value
from ..wire.requests import Condition, StatusAnswer
from .capacity import shortages
from .conditions import Kind, by_gravity, first_of

END_AFTER: Final = 120
"""Seconds without a sign of life of a role until the node ends itself, whether or not a supervisor checks its health.
Peers keep their journals this long for a node that installs a snapshot, which is the longest work of any role."""

PEERS_HEARD_US: Final = 3_000_000
"""A node that has run this long has heard every peer that runs: they greet each other every second."""

WAY_OUT: Final = (
    "If the majority is lost for good, `lessor backup FILE --from-data DIR` saves the state of a stopped node"
)

_DERIVED_AGAIN: Final = (
    Kind.WAITING_FOR_INIT,
    Kind.WAITING_FOR_ADMISSION,
    Kind.REMOVED,
    Kind.NO_MAJORITY,
    Kind.NO_LEADER,
    Kind.MEMBER_DOWN,
    Kind.NO_SPARE,
)
_STORES: Final = {Role.ACCEPTOR: "journal", Role.LEARNER: "lease tables"}


@value
class Vitals:
    """What a node has found out about its roles over time. The defaults are those of a healthy node."""

    starting: bool = False
    unresponsive: tuple[tuple[Role, int], ...] = ()  # the roles that are silent, each with its seconds
    new_leader: bool = False  # a leader is known, but the beginning of its term has not arrived
    behind: bool = False  # by more than a second


@value
class Observations:
    """What a node knows about itself besides its status."""

    vitals: Vitals = Vitals()
    configured: tuple[tuple[int, str], ...] = ()  # the members in its `--cluster`
    contacted: bool = False  # by an existing cluster
    disowned_by: int = 0  # a peer that has just named another directory for this node
    closed_until_ms: int = 0  # after a restore: when names can be granted again, on the lease clock


# --- one node --------------------------------------------------------------------------------------------------------


def diagnose_node(status: StatusAnswer, observed: Observations) -> tuple[Condition, ...]:
    """Return the conditions of a node, and those of its cluster as it sees them, the gravest first."""
    node, vitals = status.node, observed.vitals
    found = [*unresponsive(node, vitals.unresponsive), *shortages(status)]
    if vitals.starting:
        found.append(starting(node))
    elif not _is_member(status, status):
        found.append(_without_vote(status, contacted=observed.contacted))
    else:
        hung = [node] if vitals.unresponsive else []
        found += _availability([status], hung, size=len(status.members) or 1)
        found += _progress(status, observed)
        found += _configuration(status, observed)
    return by_gravity(found)


def starting(node: int) -> Condition:
    """Return the condition of a node whose roles do not all run yet."""
    return Kind.STARTING.of(node, f"node {node} is starting", "wait: it reads and checks all its data first")


def unresponsive(node: int, roles: Iterable[tuple[Role, int]]) -> Iterator[Condition]:
    """Yield a condition for each role that has been silent for so many seconds."""
    for role, seconds in roles:
        cause = f"the {role.name.lower().replace('_', ' ')} of node {node} has not answered for {seconds} s"
        remedy = "restart the node"
        if role in _STORES:
            cause += f": the disk or database with its {_STORES[role]} hangs, or is overloaded"
            remedy = "repair the disk or database"
        yield Kind.ROLE_UNRESPONSIVE.of(node, cause, f"{remedy}; the node ends after {END_AFTER} s without an answer")


def _without_vote(status: StatusAnswer, *, contacted: bool) -> Condition:
    if not _is_empty(status):
        return _outsider(status, status)
    node = status.node
    if contacted:  # a cluster contacts only the addresses of its members, unless it is adding one just now
        return _waits_for_admission(node, f"lessor member replace {node}")
    remedy = f"run it once all nodes are up; to join an existing cluster, run `lessor member add {node} ENDPOINT` there"
    return Kind.WAITING_FOR_INIT.of(node, f"node {node} is empty, and waits for `lessor init`", remedy)


def _progress(status: StatusAnswer, observed: Observations) -> Iterator[Condition]:
    node = status.node
    if observed.vitals.new_leader and status.leader:
        remedy = f"wait a second; if this lasts, check the ports between it and node {node}"
        yield Kind.NEW_LEADER.of(node, f"node {status.leader} has only just begun to lead", remedy)
    if observed.vitals.behind:
        applied = f"has applied {status.applied_upto} of {status.chosen_upto} slots of the log"
        remedy = "wait; if it falls further behind, its disk or network is too slow"
        yield Kind.CATCHING_UP.of(node, f"node {node} is catching up, and {applied}", remedy)
    if observed.closed_until_ms:
        # "At most", since the lease clock moves only with the log, which stands still in an idle cluster.
        seconds = -((status.clock_ms - observed.closed_until_ms) // 1_000)
        yield Kind.CLOSED_AFTER_RESTORE.of(
            0,
            f"the cluster was restored from a backup, and all names stay closed for at most {seconds} s more",
            "wait: leases of the old cluster may still be held until then",
        )


def _configuration(status: StatusAnswer, observed: Observations) -> Iterator[Condition]:
    node, configured = status.node, dict(observed.configured)
    if observed.disowned_by:
        remedy = "two clusters use its address: stop the nodes of the obsolete one, or correct their --cluster"
        if not status.leader:  # a node that was replaced is ignored by all its peers
            remedy = f"if node {node} was replaced, stop it; otherwise {remedy}"
        cause = f"node {observed.disowned_by} knows node {node} with another data directory"
        yield Kind.DISOWNED.of(node, cause, remedy)
    for member in status.members:
        address = configured.get(member.node, member.endpoint)
        if address != member.endpoint:
            yield Kind.ADDRESS_DIFFERS.of(
                node,
                f"the cluster has stored {member.endpoint} for node {member.node}, and --cluster of node {node} says "
                f"{address}",
                f"correct --cluster, or run `lessor member update {member.node} {address}` if the node has moved",
            )


# --- several nodes ---------------------------------------------------------------------------------------------------


def diagnose_cluster(responses: Mapping[str, StatusAnswer | None]) -> tuple[Condition, ...]:
    """Return the conditions of a cluster and its nodes, the gravest first. `responses` has each endpoint's status."""
    statuses = [status for status in responses.values() if status is not None]
    if not statuses:
        return (Kind.NO_RESPONSE.of(0, "no node answers", "start the nodes, or correct --endpoints"),)
    clusters = {status.identity: endpoint for endpoint, status in responses.items() if status and status.identity}
    if len(clusters) > 1:  # everything else would mix up nodes with the same number
        cause = f"{' and '.join(clusters.values())} belong to different clusters"
        return (Kind.TWO_CLUSTERS.of(0, cause, "correct --endpoints, or stop the wrong node"),)
    newest = newest_of(statuses)
    members = members_among(statuses)
    found = _reported(statuses, members)
    if all(map(_is_empty, statuses)):
        found += _unfounded(statuses)
    else:
        found += [_outsider(status, newest) for status in statuses if status not in members]
        reported = [condition for status in members for condition in status.conditions]
        hung = [condition.node for condition in reported if condition.name == Kind.ROLE_UNRESPONSIVE]
        silent = [endpoint for endpoint, status in responses.items() if status is None]
        if members:
            waiting = [status.node for status in statuses if _is_empty(status) and status not in members]
            availability = _availability(members, hung, silent, size=len(newest.members) or len(responses))
            # the replacement of a member that is down has a condition of its own, with the next step
            found += [each for each in availability if each.node not in waiting]
            found += _disagreements(members)
    return by_gravity(dict.fromkeys(found))


def newest_of(statuses: Iterable[StatusAnswer]) -> StatusAnswer:
    """Return the status of the node that knows best who the members are."""
    return max(statuses, key=lambda status: (status.epoch, bool(status.members), status.applied_upto))


def members_among(statuses: Sequence[StatusAnswer]) -> list[StatusAnswer]:
    """Return the statuses of the nodes that vote, or all if no cluster is founded yet."""
    if all(map(_is_empty, statuses)):
        return list(statuses)
    newest = newest_of(statuses)
    return [status for status in statuses if _is_member(status, newest)]


def _reported(statuses: Sequence[StatusAnswer], members: Sequence[StatusAnswer]) -> list[Condition]:
    """Return what the nodes report about themselves, and what the most advanced member reports about the cluster."""
    speaker = max(members, key=lambda status: status.applied_upto, default=None)
    return [
        condition
        for status in statuses
        # a node of an older release reports no conditions, and no incarnation
        for condition in (status.conditions if status.incarnation else shortages(status))
        if condition.name not in _DERIVED_AGAIN and (condition.node or status is speaker)
    ]


def _unfounded(statuses: Sequence[StatusAnswer]) -> list[Condition]:
    contacted = [first_of(status.conditions, Kind.WAITING_FOR_ADMISSION) for status in statuses]
    remedy = "found a new cluster with `lessor init`, or start the existing one"
    return list(filter(None, contacted)) or [Kind.WAITING_FOR_INIT.of(0, "the nodes that answer are empty", remedy)]


def _disagreements(members: Sequence[StatusAnswer]) -> Iterator[Condition]:
    leader = _leader(members)
    for status in members:
        if status.leader != leader:
            believes = f"follows node {status.leader}" if status.leader else "knows no leader"
            remedy = "look again, since it may be a moment late; then check the ports between the nodes"
            yield Kind.LEADER_DIFFERS.of(status.node, f"node {leader} leads, but node {status.node} {believes}", remedy)


# --- rules for both --------------------------------------------------------------------------------------------------


def _is_empty(status: StatusAnswer) -> bool:
    return bool(status.joined_as) and not status.applied_upto


def _is_member(status: StatusAnswer, according_to: StatusAnswer) -> bool:
    return not according_to.members or according_to.includes(status)  # the first release names no members


def _leader(statuses: Iterable[StatusAnswer]) -> int:
    known = [(status.ballot, status.leader) for status in statuses if status.leader]
    return max(known)[1] if known else 0


def _outsider(status: StatusAnswer, newest: StatusAnswer) -> Condition:
    node = status.node
    listed = any(member.node == node for member in newest.members)
    admit = f"lessor member replace {node}" if listed else f"lessor member add {node} ENDPOINT"
    if _is_empty(status):
        return _waits_for_admission(node, admit)
    if status.joined_as:  # also a new node whose admission failed after it had begun to catch up
        remedy = f"stop it; or, if it is new and its admission has failed, run `{admit}` again"
    else:
        remedy = f"stop it; to bring it back, start it with --join on an empty directory, and run `{admit}`"
    return Kind.REMOVED.of(node, f"node {node} is no longer a member, and can be stopped", remedy)


def _waits_for_admission(node: int, command: str) -> Condition:
    cause = f"node {node} waits for `{command}`: its directory is new, so it has no vote"
    return Kind.WAITING_FOR_ADMISSION.of(node, cause, "run that command")


def _availability(
    statuses: Sequence[StatusAnswer], hung: Sequence[int], silent: Sequence[str] = (), *, size: int
) -> Iterator[Condition]:
    """Yield whether there is a leader, and enough members that work.

    Args:
        statuses: those of members.
        hung: the nodes with a role that does not respond.
        silent: the endpoints that were asked in vain.
        size: the number of members.
    """
    members, leader, needed = newest_of(statuses).members, _leader(statuses), quorum(size)
    running = {status.node for status in statuses}
    running |= {member.node for status in statuses for member in status.members if member.heard}
    if leader and all(status.counter("uptime_us") < PEERS_HEARD_US for status in statuses):
        running |= {member.node for member in members if member.endpoint not in silent}
    down = [member for member in members if member.node not in running]
    count = (len(members) - len(down) if members else len(running)) - len(set(hung))
    if not leader and count < needed:
        verb = "are" if needed > 1 else "is"
        cause = f"no leader is known: {count} of {size} nodes answer, and {needed} {verb} needed"
        remedy = "bring the others back; until then leases cannot be renewed, and holders stop when theirs have run out"
        yield Kind.NO_MAJORITY.of(0, cause, f"{remedy}. {WAY_OUT}")
    elif not leader:
        remedy = "look again, since an election takes about a second; then check the ports between the nodes"
        yield Kind.NO_LEADER.of(0, f"no leader is known, though {count} of {size} nodes answer", remedy)
    elif count == needed < size:
        cause = f"only {count} of {size} nodes run: if one more fails, nothing can be acquired"
        yield Kind.NO_SPARE.of(0, cause, "bring the others back")
    for member in down:
        yield Kind.MEMBER_DOWN.of(
            member.node,
            f"node {member.node}, a member, is not heard at {member.endpoint}",
            "start it, or check the network; if its data is lost, start it with --join on an empty directory, and run "
            f"`lessor member replace {member.node}`",
        )
