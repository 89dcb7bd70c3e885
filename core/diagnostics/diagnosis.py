"""Derives node and cluster conditions, each with a cause and a remedy. All tools share this logic.

Every node diagnoses itself and includes the result in its status. A caller that has the status of several nodes knows
more about membership and availability than any one of them, so `diagnose_cluster` recomputes those conditions by the
same rules and passes all others through.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from .. import limits
from ..ballot import quorum
from ..effects import Role
from ..members.copy_progress import CopyProgress
from ..members.membership import format_nodes
from ..text import LOST_MAJORITY_HELP
from ..value import value
from ..wire.requests import Condition, StatusResponse
from .addresses import diagnose_addresses, explain_by_addresses, is_cut_off_report
from .capacity import diagnose_capacity
from .conditions import ConditionKind, find_condition, sort_by_severity
from .divergence import diagnose_divergence
from .duplicates import diagnose_duplicates, merge_duplicates
from .releases import describe_old_release

EXIT_TIMEOUT_S: Final = 120
"""How long a role may be unresponsive before the node exits, whether or not a supervisor checks its health. No turn
takes nearly this long on a working disk, not even the commit of the largest snapshot."""

PEER_DISCOVERY_US: Final = 3_000_000
"""After this much uptime, a node has heard from every running peer, since peers greet each other every second."""

RECOVERY_HINT: Final = (
    "If the majority is lost for good, `lessor backup FILE --from-data DIR` saves the state of a stopped node"
)

STRAY_MEMBER_HINT: Final = (
    "If a member has formed a cluster of its own, stop it and the clients that hold its locks, start it with --join "
    "and the full --cluster on an empty directory, and run `lessor member replace N`. If it has issued higher tokens, "
    "also back up the cluster and restore that backup on all nodes"
)

RIVAL_CLUSTER_HINT: Final = (
    "If clients have used both for the same locks, stop one, and the clients that hold its locks. Unless its tokens "
    "were lower, also back up the other and restore that backup, which raises its tokens"
)

_LOST_DATA_HINT: Final = (
    "If a whole cluster has lost its data, restore a backup instead: a new one would grant locks that are still held"
)

EMPTY_SERVER: Final = ConditionKind.WAITING_FOR_INIT.create(
    0,
    "the server is waiting for `lessor init`; if it lost its data or is a second replica, its locks may still be held",
    "on a new installation, run that command once. Otherwise go back to the server or the volume that has the data. "
    "If that is lost, check that the old server has stopped, and restore a backup, or initialize after the longest TTL",
)
"""The condition of a single server that waits while it is empty. Clients print only the cause, so that warns too."""

_RECOMPUTED_KINDS: Final = (
    ConditionKind.DUPLICATE_MEMBER,
    ConditionKind.WAITING_FOR_INIT,
    ConditionKind.WAITING_FOR_ADMISSION,
    ConditionKind.JOINING,
    ConditionKind.REMOVED,
    ConditionKind.NO_MAJORITY,
    ConditionKind.NO_LEADER,
    ConditionKind.MEMBER_DOWN,
    ConditionKind.NO_FAULT_TOLERANCE,
)
_STORES: Final = {Role.ACCEPTOR: "journal", Role.LEARNER: "lease tables"}


@value
class Vitals:
    """What a node has observed about its roles over time. The defaults describe a healthy node."""

    starting: bool = False
    unresponsive: tuple[tuple[Role, int], ...] = ()  # (role, seconds without a response)
    new_leader: bool = False  # a leader is known, but this node has not yet seen its term begin
    behind: bool = False  # more than a second behind the log
    long_outage: bool = False  # no leader has been known for longer than a restart or a reboot explains
    expiry_lag_ms: int = 0  # how much the lease clock loses per second under this leader, if that persists


@value
class Observations:
    """What a node knows about itself beyond its status."""

    vitals: Vitals = Vitals()
    configured: tuple[tuple[int, str], ...] = ()  # the members listed in `--cluster`
    withheld: tuple[tuple[int, str], ...] = ()  # the stored addresses that it does not use, nor list in its status
    duplicates: tuple[tuple[int, bool], ...] = ()  # see `BootWatch`
    contacted: bool = False  # whether an existing cluster has contacted this node
    mismatch_reported_by: int = 0  # a peer that recently reported a different data directory for this node
    closed_until_ms: int = 0  # after a restore, the lease clock time at which grants resume
    listening: str = ""  # the addresses that it has bound
    busiest_clients: tuple[str, ...] = ()  # empty unless it has recently shed load
    backlog_ms: int = 0  # how long it has been working off a backlog as the leader
    reached_quotas: tuple[tuple[str, str], ...] = ()  # (key name, quota) for which it has recently refused requests
    is_being_admitted: bool = False  # whether a change that makes it a member is being checked, or was just applied
    is_removed: bool = False  # whether it is known to have had a vote and lost it


# --- one node --------------------------------------------------------------------------------------------------------


def diagnose_node(status: StatusResponse, observations: Observations) -> tuple[Condition, ...]:
    """Return the node and cluster conditions as seen by this node, most severe first."""
    node, vitals = status.node, observations.vitals
    conditions = [*diagnose_unresponsive(node, vitals.unresponsive), *diagnose_capacity(status)]
    copy = CopyProgress.of(status)
    if copy.snapshot_installed_slices:
        # The write-ahead log holds the new state, which the size of the old one does not explain.
        conditions = [condition for condition in conditions if condition.name != ConditionKind.WAL_GROWING]
        remedy = "wait; a restart would make it start over"
        conditions.append(ConditionKind.INSTALLING.create(node, f"node {node} {copy.describe()}", remedy))
    if vitals.starting:
        conditions.append(diagnose_starting(node))
    elif not status.includes(status):
        conditions.append(_diagnose_non_voter(status, observations))
    else:
        hung, size = [node] if vitals.unresponsive else [], len(status.members) or 1
        addresses = list(diagnose_addresses(status, dict(observations.configured), dict(observations.withheld)))
        availability = explain_by_addresses(
            _check_availability([status], hung, size=size, long_outage=vitals.long_outage), addresses
        )
        conditions += _explain_by_duplicates(availability, diagnose_duplicates(observations.duplicates))
        conditions += _check_progress(status, observations)
        conditions += _check_quotas(node, observations.reached_quotas)
        conditions += [*_check_incarnation(status, observations), *addresses]
    return sort_by_severity(conditions)


def diagnose_starting(node: int) -> Condition:
    """Return the condition of a node whose roles are not all running yet."""
    return ConditionKind.STARTING.create(
        node, f"node {node} is starting", "wait: it reads and verifies all its data first"
    )


def diagnose_unresponsive(node: int, roles: Iterable[tuple[Role, int]]) -> Iterator[Condition]:
    """Yield a condition for each unresponsive role, given as a (role, seconds without a response) pair."""
    for role, seconds in roles:
        cause = f"the {role.name.lower().replace('_', ' ')} of node {node} has not responded for {seconds} s"
        remedy = "restart the node"
        if role in _STORES:
            cause += f": the disk or database holding its {_STORES[role]} is hung or overloaded"
            remedy = "repair the disk or database"
        remedy += f"; the node exits after {EXIT_TIMEOUT_S} s without a response"
        yield ConditionKind.ROLE_UNRESPONSIVE.create(node, cause, remedy)


def _diagnose_non_voter(status: StatusResponse, observations: Observations) -> Condition:
    if observations.is_being_admitted:
        cause, copy = f"node {status.node} is joining the cluster", CopyProgress.of(status)
        if copy.snapshot_total_bytes:
            cause += f": it {copy.describe()}"
        return ConditionKind.JOINING.create(status.node, cause, "keep it running: it gets a vote once it has caught up")
    if observations.is_removed:
        return _removal_condition(status, status)
    if not _is_empty(status):
        return _diagnose_non_member(status, status)
    node = status.node
    if observations.contacted:  # a cluster contacts only its members' addresses, unless it is adding one
        alternative = f" (or `lessor member add {node} ENDPOINT`, if it is not a member yet)"
        return _admission_condition(node, f"lessor member replace {node}", alternative)
    if _is_single_server(status):
        return replace(EMPTY_SERVER, node=node)
    remedy = (
        f"run it once all nodes are up; to join an existing cluster, run `lessor member add {node} ENDPOINT` there, or "
        f"replace node {node} if `lessor member list` shows it. {_LOST_DATA_HINT}"
    )
    return ConditionKind.WAITING_FOR_INIT.create(node, f"node {node} is empty and waiting for `lessor init`", remedy)


def _check_progress(status: StatusResponse, observations: Observations) -> Iterator[Condition]:
    node = status.node
    if observations.vitals.new_leader and status.leader:
        remedy = f"wait a second; if this persists, check the ports between it and node {node}"
        yield ConditionKind.NEW_LEADER.create(node, f"node {status.leader} has only just become the leader", remedy)
    copy = CopyProgress.of(status)
    if observations.vitals.behind and not copy.snapshot_installed_slices:
        activity = (
            copy.describe() or f"is catching up and has applied {status.applied_upto} of {status.chosen_upto} slots"
        )
        remedy = "wait; if it falls further behind, its disk or network is too slow"
        yield ConditionKind.CATCHING_UP.create(node, f"node {node} {activity}", remedy)
    if clients := ", ".join(observations.busiest_clients):
        cause = f"node {node} is overloaded and delays new work; most requests in flight: {clients}"
        yield ConditionKind.OVERLOADED.create(
            node, cause, "slow these clients down (see `lessor sessions`), or give the nodes more CPU"
        )
    if cause := _explain_late_expiry(node, observations):
        remedy = "reduce the load, or give the nodes faster disks or CPUs"
        yield ConditionKind.EXPIRY_LAGGING.create(node, f"leases expire late: {cause}", remedy)
    if observations.closed_until_ms:
        # An upper bound: the lease clock advances only with the log, which does not grow in an idle cluster.
        seconds = -((status.clock_ms - observations.closed_until_ms) // 1_000)
        yield ConditionKind.PAUSED_AFTER_RESTORE.create(
            0,
            f"the cluster was restored from a backup, so no leases will be granted for up to {seconds} s",
            "wait: clients may still hold leases from the old cluster until then. If all have stopped, run "
            "`lessor break --path / --unblock --reason TEXT`",
        )


def _check_quotas(node: int, reached: Sequence[tuple[str, str]]) -> Iterator[Condition]:
    if reached:
        quotas = ", ".join([f"key {name!r} has reached its --{quota} quota" for name, quota in reached])
        yield ConditionKind.QUOTA_REACHED.create(
            node,
            f"node {node} has recently refused requests: {quotas}",
            "run `lessor doctor` to see whether marks fill the quota; otherwise check the application for a leak or a "
            "busy loop, or raise the quota with `lessor keys allow`",
        )


def _explain_late_expiry(node: int, observations: Observations) -> str:
    if lag_ms := observations.vitals.expiry_lag_ms:
        return f"requests wait so long on node {node} that the lease clock loses {lag_ms} ms/s"
    if observations.backlog_ms >= limits.BACKLOG_REPORT_MS:
        return (
            f"so many were due at once that node {node} has been ending them for {observations.backlog_ms // 1_000} s"
        )
    return ""


def _check_incarnation(status: StatusResponse, observations: Observations) -> Iterator[Condition]:
    node = status.node
    if observations.mismatch_reported_by:
        remedy = "two clusters use its address: stop the nodes of the obsolete one, or correct their --cluster"
        if status.leader != node:  # a replaced node cannot lead, but hears the leader at its successor's address
            remedy = f"if node {node} was replaced, stop it; otherwise {remedy}"
        if not status.leader and _may_be_restored(status):
            remedy = (
                "run `lessor doctor` with all members' endpoints: if the others have a leader, restart this node with "
                f"--join on an empty directory, and run `lessor member replace {node}`. If not, check that all "
                f"directories come from the same run of `lessor restore`; {remedy}"
            )
        cause = f"node {observations.mismatch_reported_by} has a different data directory on record for node {node}"
        yield ConditionKind.INCARNATION_MISMATCH.create(node, cause, remedy)


# --- several nodes ---------------------------------------------------------------------------------------------------


def diagnose_cluster(responses: Mapping[str, StatusResponse | None]) -> tuple[Condition, ...]:
    """Return the conditions of a cluster and its nodes, most severe first, given each endpoint's status."""
    statuses = [status for status in responses.values() if status is not None]
    if not statuses:
        return (
            ConditionKind.NO_RESPONSE.create(
                0, "no node is responding", "start the nodes (or restart any that are hung), or correct --endpoints"
            ),
        )
    clusters = {status.identity: endpoint for endpoint, status in responses.items() if status and status.identity}
    if len(clusters) > 1:  # any further diagnosis would confuse nodes with the same ID
        cause = f"{' and '.join(clusters.values())} belong to different clusters"
        hint = STRAY_MEMBER_HINT if any(len(status.members) > 1 for status in statuses) else RIVAL_CLUSTER_HINT
        remedy = find_restore_advice(statuses) or f"correct --endpoints, or stop the wrong node. {hint}"
        return (ConditionKind.TWO_CLUSTERS.create(0, cause, remedy),)
    newest = newest_status(statuses)
    members = filter_members(statuses)
    conditions = _collect_reported(statuses, members) + diagnose_divergence(members)
    if all(map(_is_empty, statuses)):
        conditions += _diagnose_uninitialized(statuses, responses)
    else:
        members_epoch = max((status.epoch for status in members), default=newest.epoch)
        conditions += [
            _diagnose_non_member(status, newest, is_needed=status.epoch > members_epoch)
            for status in statuses
            if status not in members
        ]
        reported = [condition for status in members for condition in status.conditions]
        hung = [condition.node for condition in reported if condition.name == ConditionKind.ROLE_UNRESPONSIVE]
        unreachable = [endpoint for endpoint, status in responses.items() if status is None]
        if members:
            waiting = [status.node for status in statuses if status not in members and _awaits_admission(status)]
            size = len(newest.members) or len(responses)
            long_outage = any(RECOVERY_HINT in condition.remedy for condition in reported)
            duplicates = merge_duplicates(members, size)
            hung += [status.node for status in members if any(each.node == status.node for each in duplicates)]
            symptoms = _check_availability(members, hung, unreachable, waiting, size=size, long_outage=long_outage)
            availability = _explain_by_duplicates(explain_by_addresses(symptoms, reported), duplicates)
            if find_condition(availability, ConditionKind.NO_MAJORITY):
                conditions = [_without_admission_advice(condition) for condition in conditions]
            # Omit a down member whose replacement awaits admission: the replacement's condition says what to do.
            conditions += [condition for condition in availability if condition.node not in waiting]
            conditions += _check_leader_agreement(members)
    return sort_by_severity(dict.fromkeys(conditions))


def find_empty_replica(responses: Mapping[str, StatusResponse | None]) -> Condition | None:
    """Given the status at each address of a name, return a condition if an empty server runs beside one with data."""
    statuses = {address: status for address, status in responses.items() if status is not None}
    empty = [address for address, status in statuses.items() if _is_empty(status) and _is_single_server(status)]
    serving = [address for address, status in statuses.items() if status.applied_upto]
    if not (empty and serving):
        return None
    return ConditionKind.TWO_CLUSTERS.create(
        0,
        f"one host name leads to {serving[0]}, which has the data, and to a second, empty server at {empty[0]}",
        "stop the empty server, and do not run `lessor init`, after which both would grant the same locks",
    )


def find_duplicate_id(responses: Mapping[str, StatusResponse | None]) -> Condition | None:
    """Given the statuses of empty nodes, return a condition if several have the same ID."""
    servers: dict[int, dict[int, str]] = {}
    for endpoint, status in responses.items():
        if status is not None:  # one server may respond at several addresses
            servers.setdefault(status.node, {}).setdefault(status.incarnation, endpoint)
    for node, endpoints in servers.items():
        if len(endpoints) > 1:
            return ConditionKind.WAITING_FOR_INIT.create(
                0,
                f"{' and '.join(endpoints.values())} are separate servers that call themselves node {node}",
                "to form one cluster, start each on an empty directory with --join, its own --node-id and the same "
                "--cluster; for a single server, stop the others, or correct --endpoints",
            )
    return None


def find_restore_advice(statuses: Sequence[StatusResponse]) -> str:
    """Return a remedy if nodes of different clusters look as if they were meant to be one, or else ""."""
    statuses = [status for status in statuses if status.identity]
    if advice := _advise_keeping_majority(statuses):
        return advice
    layouts = {(status.cluster, *[member.endpoint for member in status.members]) for status in statuses}
    if len(layouts) > 1 or not any(map(_may_be_restored, statuses)):
        return ""
    # A member that is down, or was not queried, may complete a majority.
    first = (
        "start all members, and run `lessor doctor` with all their endpoints. If a majority belongs to one cluster, "
        "keep its data, and use `lessor member replace` for the others. Otherwise"
    )
    if all(map(_may_be_restored, statuses)):
        return (
            f"{first} their directories come from separate runs of `lessor restore`, each of which creates a new "
            "cluster; stop all nodes, restore once more, and give them all their directories from that run"
        )
    return (
        f"{first}, if a restore has missed a node, stop that node, and install its part with "
        "`lessor restore PART --data DIR`"
    )


def _advise_keeping_majority(statuses: Sequence[StatusResponse]) -> str:
    """Return a remedy if only one cluster has a majority, and the other nodes stand in for its missing members."""
    working = {status.identity for status in statuses if _has_majority(status, statuses)}
    kept = [status for status in statuses if status.identity in working]
    strays = [status for status in statuses if status.identity not in working]
    if len(working) != 1 or not strays:
        return ""
    newest, present = newest_status(kept), {status.node for status in kept}
    vacant = {(member.node, member.endpoint) for member in newest.members if member.node not in present}
    if not all((status.node, _own_endpoint(status)) in vacant for status in strays):
        return ""
    node = min(status.node for status in strays)
    advice = (
        f"the cluster of node {min(present)} has a majority, so keep its data. Stop node {node}, move its data aside, "
        f"start it with --join on an empty directory, and run `lessor member replace {node}`"
    )
    if others := sorted({status.node for status in strays} - {node}):
        advice += f". Stop node {format_nodes(others)} before that command, and then replace it in the same way"
    if any(status.last_token > newest.last_token for status in strays):
        # This comes first, because clients turn to the majority and its lower tokens as soon as the stray stops.
        return (
            f"if node {node}'s cluster has ever had a majority and granted locks, stop all nodes, node {node} last, "
            "because its tokens are higher. Then save the data that clients used last with `lessor backup FILE "
            f"--from-data DIR`, and restore that on all nodes. Otherwise, {advice}"
        )
    return advice


def _has_majority(status: StatusResponse, statuses: Sequence[StatusResponse]) -> bool:
    voters = {other.node for other in statuses if other.identity == status.identity and status.includes(other)}
    return bool(status.leader) or len(voters) >= quorum(len(status.members) or 1)


def _own_endpoint(status: StatusResponse) -> str | None:
    return next((member.endpoint for member in status.members if member.node == status.node), None)


def newest_status(statuses: Iterable[StatusResponse]) -> StatusResponse:
    """Return the status with the most recent view of the membership."""
    return max(statuses, key=lambda status: (status.epoch, bool(status.members), status.applied_upto))


def has_confirmed_leader(statuses: Sequence[StatusResponse]) -> bool:
    """Return whether a leader has responded, and a majority of its members say that they follow it in its current term.

    A deposed leader may still say that it leads, but a majority has elected its successor, and will not confirm it.
    """
    for leader in [status for status in statuses if status.leader == status.node and status.members]:
        term = leader.identity, leader.ballot, leader.leader
        voters = {it.node for it in statuses if (it.identity, it.ballot, it.leader) == term and leader.includes(it)}
        if len(voters) >= quorum(len(leader.members)):
            return True
    return False


def filter_members(statuses: Sequence[StatusResponse]) -> list[StatusResponse]:
    """Return the statuses of voting members, or all statuses if no cluster has been bootstrapped yet."""
    if all(map(_is_empty, statuses)):
        return list(statuses)
    newest = newest_status(statuses)
    return [status for status in statuses if newest.includes(status)]


def _collect_reported(statuses: Sequence[StatusResponse], members: Sequence[StatusResponse]) -> list[Condition]:
    """Collect each node's own conditions, plus the cluster-wide ones reported by the most up-to-date member."""
    most_advanced = max(members, key=lambda status: status.applied_upto, default=None)
    return [
        condition
        for status in statuses
        for condition in status.conditions
        if condition.name not in _RECOMPUTED_KINDS and (condition.node or status is most_advanced)
        if not is_cut_off_report(condition)  # it becomes part of the outage, if there is one
    ]


def _diagnose_uninitialized(
    statuses: Sequence[StatusResponse], responses: Mapping[str, StatusResponse | None]
) -> list[Condition]:
    awaiting_admission = [
        find_condition(status.conditions, ConditionKind.WAITING_FOR_ADMISSION, ConditionKind.JOINING)
        for status in statuses
    ]
    if not any(awaiting_admission) and (duplicate := find_duplicate_id(responses)):
        return [duplicate]
    remedy = f"create a new cluster with `lessor init`, or start the existing one. {_LOST_DATA_HINT}"
    if None in responses.values() or len(statuses) < len(newest_status(statuses).members):
        remedy = "start and query the other nodes, which may hold an existing cluster's data"
    elif all(map(_is_single_server, statuses)) and not any(awaiting_admission):
        return [EMPTY_SERVER]
    return list(filter(None, awaiting_admission)) or [
        ConditionKind.WAITING_FOR_INIT.create(0, "the nodes that responded have no data", remedy)
    ]


def _without_admission_advice(condition: Condition) -> Condition:
    """Reword a request to admit a node, which is impossible without a majority."""
    if condition.name != ConditionKind.WAITING_FOR_ADMISSION:
        return condition
    cause = f"node {condition.node} is running on a new data directory, so it has no vote"
    remedy = (
        "if it has the wrong --data, correct that; admitting it needs a majority of nodes that have their data. "
        f"If that data is lost for good, follow {LOST_MAJORITY_HELP}"
    )
    return ConditionKind.WAITING_FOR_ADMISSION.create(condition.node, cause, remedy)


def _check_leader_agreement(members: Sequence[StatusResponse]) -> Iterator[Condition]:
    leader = _latest_leader(members)
    for status in members:
        if status.leader != leader:
            view = f"follows node {status.leader}" if status.leader else "knows of no leader"
            remedy = "check again, as it may be lagging briefly; then check the ports between the nodes"
            cause = f"node {leader} is the leader, but node {status.node} {view}"
            yield ConditionKind.LEADER_MISMATCH.create(status.node, cause, remedy)


# --- shared rules ----------------------------------------------------------------------------------------------------


def _is_empty(status: StatusResponse) -> bool:
    return bool(status.joined_as) and not status.applied_upto


def _awaits_admission(status: StatusResponse) -> bool:
    """Return whether a non-member shows no sign of ever having had a vote. A new node copies the state without one."""
    was_member = status.includes(status) or find_condition(status.conditions, ConditionKind.REMOVED)
    return _is_empty(status) or (bool(status.joined_as) and not was_member)


def _may_be_restored(status: StatusResponse) -> bool:
    """A single server's revisions are as high, but it has no endpoint until its members change."""
    return status.revision >= limits.RESTORE_COUNTER_GAP and status.epoch <= 1 and not _is_single_server(status)


def _is_single_server(status: StatusResponse) -> bool:
    return [member.endpoint for member in status.members] == [""]


def _latest_leader(statuses: Iterable[StatusResponse]) -> int:
    known = [(status.ballot, status.leader) for status in statuses if status.leader]
    return max(known)[1] if known else 0


def _diagnose_non_member(status: StatusResponse, newest: StatusResponse, *, is_needed: bool = False) -> Condition:
    """`is_needed` means that the node has applied a membership change that the responding members have not."""
    node = status.node
    if _awaits_admission(status) and (cause := describe_old_release(status, newest)):
        remedy = f"upgrade it to {newest.version}, and run `{_format_admit_command(node, newest)}`"
        return ConditionKind.WAITING_FOR_ADMISSION.create(node, cause, remedy)
    if _is_empty(status) and _is_single_server(status) and _is_single_server(newest):
        return ConditionKind.WAITING_FOR_ADMISSION.create(
            node,
            f"a separate server without data also calls itself node {node}",
            "stop it, and do not initialize it; to join the other server, it needs its own --node-id and a --cluster",
        )
    if joining := find_condition(status.conditions, ConditionKind.JOINING):
        return joining
    if is_needed:
        cause = f"node {node} is no longer a member, but no responding member has applied that change yet"
        return ConditionKind.REMOVED.create(node, cause, "keep it running until they have copied the change from it")
    if not _awaits_admission(status):
        return _removal_condition(status, newest)
    command = _format_admit_command(node, newest)
    if _is_empty(status):
        return _admission_condition(node, command)
    return ConditionKind.WAITING_FOR_ADMISSION.create(
        node,
        f"node {node} has a copy of the state, but no vote",
        f"keep it running and run `{command}` again, unless you removed it on purpose",
    )


def _format_admit_command(node: int, newest: StatusResponse) -> str:
    is_listed = any(member.node == node for member in newest.members)
    return f"lessor member replace {node}" if is_listed else f"lessor member add {node} ENDPOINT"


def _removal_condition(status: StatusResponse, newest: StatusResponse) -> Condition:
    node, admit_command = status.node, _format_admit_command(status.node, newest)
    remedy = f"stop it; to bring it back, start it with --join on an empty directory, and run `{admit_command}`"
    return ConditionKind.REMOVED.create(node, f"node {node} is no longer a member and can be stopped", remedy)


def _admission_condition(node: int, command: str, alternative: str = "") -> Condition:
    cause = f"node {node} is waiting for `{command}`{alternative}: its directory is new, so it has no vote"
    remedy = "if it has the wrong --data, correct that; otherwise run that command, which needs a majority"
    return ConditionKind.WAITING_FOR_ADMISSION.create(node, cause, remedy)


def _check_availability(
    statuses: Sequence[StatusResponse],
    hung: Sequence[int],
    unreachable: Sequence[str] = (),
    waiting: Sequence[int] = (),
    *,
    size: int,
    long_outage: bool,
) -> Iterator[Condition]:
    """Yield conditions for a missing leader and for members that are down.

    The cluster has `size` members, and `statuses` come from the ones that responded. `hung` lists the nodes with an
    unresponsive role, `unreachable` the endpoints that did not respond, and `waiting` the nodes awaiting admission.
    """
    members, leader, needed = newest_status(statuses).members, _latest_leader(statuses), quorum(size)
    running = {status.node for status in statuses}
    running |= {member.node for status in statuses for member in status.members if member.heard}
    if leader and all(status.counter("uptime_us") < PEER_DISCOVERY_US for status in statuses):
        running |= {member.node for member in members if member.endpoint not in unreachable}
    down = [member for member in members if member.node not in running]
    count = (len(members) - len(down) if members else len(running)) - len(set(hung))
    if not leader and count < needed:
        verb = "are" if needed > 1 else "is"
        cause = f"no leader is known: {count} of {size} nodes can vote, and {needed} {verb} needed"
        remedy = "bring the others back; until then leases cannot be renewed, and holders stop when their leases expire"
        if long_outage:
            remedy += f". They may only be cut off, so run `lessor status` on their own hosts. {RECOVERY_HINT}"
        yield ConditionKind.NO_MAJORITY.create(0, cause, remedy)
    elif not leader and unreachable and len(statuses) < count:
        # Peers count a dead node as heard for a few seconds, so it is too early to tell whether a majority is left.
        cause = f"no leader is known, and there is no response from {', '.join(unreachable)}"
        remedy = "check again in a few seconds, and bring back any node that has stopped or hung"
        yield ConditionKind.NO_LEADER.create(0, cause, remedy)
    elif not leader:
        remedy = "check again, as an election takes about a second; then check the ports between the nodes"
        activity = "responded" if len(statuses) >= count else "were seen in the last few seconds"
        cause = f"no leader is known, though {count} of {size} nodes {activity}"
        yield ConditionKind.NO_LEADER.create(0, cause, remedy)
    elif count == needed < size:
        state = "can vote" if hung or any(member.node in waiting for member in down) else "are running"
        cause = f"only {count} of {size} nodes {state}: if one more fails, nothing can be acquired"
        yield ConditionKind.NO_FAULT_TOLERANCE.create(0, cause, "bring the others back")
    for member in down:
        remedy = "start it (or restart it if it is hung), or check its log and the network"
        yield ConditionKind.MEMBER_DOWN.create(
            member.node,
            f"member node {member.node} is unreachable at {member.endpoint}",
            f"{remedy}. {_advise_replacing(member.node)}" if leader else remedy,
        )


def _explain_by_duplicates(availability: Iterable[Condition], duplicates: list[Condition]) -> list[Condition]:
    """Report an ignored member as a duplicate instead of as down, since starting it would not help."""
    nodes = {condition.node for condition in duplicates}
    remedy = "follow the remedy for duplicate_member, and bring back any other member that is down"
    return duplicates + [
        replace(condition, remedy=remedy) if nodes and condition.name == ConditionKind.NO_MAJORITY else condition
        for condition in availability
        if condition.node not in nodes
    ]


def _advise_replacing(node: int) -> str:
    """Return the remedy for a member that cannot start, in a cluster that still has a majority."""
    return (
        "If its data is lost or damaged, start it with --join on an empty directory, and run "
        f"`lessor member replace {node}`"
    )
