"""`lessor member`: list the cluster's members, or change the membership one node at a time."""

import argparse
import time
from dataclasses import replace
from typing import Any, Final

from ...client.ops.status import ClusterStatus, change_member, query_majority, query_status
from ...core.diagnostics.releases import describe_old_release
from ...core.endpoints import normalize
from ...core.errors import LessorError
from ...core.members.copy_progress import CATCHING_UP, CopyWatch
from ...core.wire.requests import ChangeKind, ChangeMember, MemberStatus, StatusResponse
from ...transport.local.endpoint import find_directory
from .. import exit_codes
from ..options import add_group, argument_type, positive_int, setup_cluster_command
from ..output import print_error, print_json
from ..parser import Commands, Parser
from ..polling import POLL_INTERVAL_S, POLL_TIMEOUT_S, Progress, poll_members
from . import member_can_stop
from .status import (
    describe_non_members,
    explain_unhealthy,
    find_cluster_conflict,
    format_members,
    warn_of_unresponsive_nodes,
)

SUMMARY: Final = "List the cluster's members, or change them one at a time, for example after losing a disk."
NOTES: Final = """
Grants pause briefly, as they do after an election, and no leases are lost. The command returns once every responding
member has applied the change. It is safe to retry, and succeeds if the change has already been made.
"""
NEW_NODE_NOTES: Final = """
The command waits for the new node to start. The change is not applied until the node has caught up and all members,
including that node, can reach each other at the resulting addresses. The timeout starts again whenever the node's
copy of the state advances, and the node keeps a state that it has installed if you have to run the command again.

The command fails after about 10 seconds if a port is closed, too few members are running, or the leader has never heard
from the new node.
"""
UPDATE_NOTES: Final = """
The change is not applied until the other members can reach the node at its new address.

While the leader's --cluster differs for every member, this or any other change stores all of its addresses. That is
refused if it omits a running member, lists one as 0.0.0.0, or has an address at which the others cannot reach it;
update that member first. A member that is down cannot be checked. If it is not listed, it gets a placeholder such as
tcp://unknown-4.invalid:7411, until you update, replace or remove it.

A node whose --cluster differs for every member avoids the stored addresses, because it may be a copy of a machine that
is still in use.
"""
CONDITIONS: Final = {"add": NEW_NODE_NOTES, "replace": NEW_NODE_NOTES, "update": UPDATE_NOTES}
EXAMPLES: Final = """
lessor member list
lessor member replace 2                    node 2 was started with --join on an empty directory
lessor member add 4 tcp://10.0.0.4:7411
lessor member update 3 tcp://10.0.1.3:7411   node 3 has moved and kept its data directory
lessor member remove 4
lessor member can-stop 2                   wait until the others can do without node 2
"""
SUBCOMMANDS: Final = {
    "list": (
        "list the members",
        "List the members and their client endpoints. Warn if one has not responded two seconds after the majority.",
        "lessor member list\nlessor member list --json",
    ),
    "add": (
        "add a new node",
        "Add a new node. Start it with --join on an empty data directory first.",
        "lessor member add 4 tcp://10.0.0.4:7411",
    ),
    "remove": (
        "remove a node",
        "Remove a node. You can stop it before or after the removal.",
        "lessor member remove 4",
    ),
    "replace": (
        "replace a node whose disk was lost",
        "Replace a member with a node that has the same ID and was started with --join on an empty data directory.",
        """
lessor member replace 2                          at the same endpoint
lessor member replace 2 tcp://10.0.0.9:7411      at a new endpoint
""",
    ),
    "update": (
        "change a member's address",
        "Record the new address of a member that has moved with its data directory. Start it at that address first.",
        "lessor member update 3 tcp://10.0.1.3:7411",
    ),
}
"""The one-line help, summary and examples of each subcommand."""

OUTCOMES: Final = {"add": "added", "remove": "removed", "replace": "replaced", "update": "updated the address of"}

NO_OP_REASONS: Final = {
    "add": "is already a member",
    "remove": "is not a member",
    "replace": "is already a member with this data directory",
    "update": "already has this address",
}

UNKNOWN_OUTCOME: Final = "The change may still take effect; run this command again"

WATCH_INTERVAL_S: Final = 1.0
"""How often to poll a new node for its progress. Each poll competes with the snapshot for the node's bandwidth."""


class _MemberError(LessorError):
    """The request was refused, or the change did not reach every member in time."""


def register(commands: Commands[Parser]) -> None:
    group = add_group(
        commands, "member", help="list, add, remove, replace or move nodes", summary=SUMMARY, examples=EXAMPLES
    )
    for kind, (help_, summary, examples) in SUBCOMMANDS.items():
        parser = group.add_parser(
            kind,
            help=help_,
            summary=summary,
            notes="" if kind == "list" else CONDITIONS.get(kind, "") + NOTES,
            examples=examples,
            failure="no node responded" if kind == "list" else "the change was refused or did not propagate in time",
        )
        if kind != "list":
            parser.add_argument("node", metavar="N", type=positive_int, help="the node ID")
        if kind in ("add", "replace", "update"):
            optional: dict[str, Any] = {"nargs": "?"} if kind == "replace" else {}
            endpoint_help = "the address at which peers and clients reach the node"
            parse = argument_type("ENDPOINT")(normalize)
            parser.add_argument("endpoint", metavar="ENDPOINT", type=parse, help=endpoint_help, **optional)
        setup_cluster_command(parser, run, timeout=30.0)
        parser.set_defaults(kind=kind)
    member_can_stop.register(group)


def run(options: argparse.Namespace) -> int:
    if options.kind == "list":
        status = _fetch_membership(options)
    else:
        try:
            status = _change_membership(options)
        except KeyboardInterrupt:
            print_error(f"member {options.kind}", f"interrupted. {UNKNOWN_OUTCOME}")
            raise
    if find_directory(options.endpoints):  # clients reach its node through the directory, whatever the log records
        members = tuple(replace(member, endpoint=options.endpoints[0]) for member in status.members)
        status = replace(status, members=members)
    if options.json:
        print_json({"epoch": status.epoch, "members": {str(member.node): member.endpoint for member in status.members}})
    else:
        print(format_members(status))
    return exit_codes.OK


def _fetch_membership(options: argparse.Namespace) -> StatusResponse:
    """Return the status of the node with the highest membership epoch."""
    cluster = query_majority(options.endpoints, options.request_timeout)
    if not cluster.responses:
        raise _MemberError(explain_unhealthy(cluster))
    warn_of_unresponsive_nodes("member list", cluster)
    return max(cluster.responses, key=lambda status: status.epoch)


def _change_membership(options: argparse.Namespace) -> StatusResponse:
    """Apply a membership change and return the leader's status afterwards. The leader checks that it is safe."""
    command = f"member {options.kind}"
    deadline, progress = time.monotonic() + options.request_timeout, Progress(command)
    leader, leader_endpoint = _wait_for_leader(options.endpoints, deadline, ignore_node=options.node)
    request, initial_epoch = _build_request(options, leader, deadline, progress), leader.epoch
    endpoints = [*dict.fromkeys([*options.endpoints, leader_endpoint, *filter(None, [request.endpoint])])]
    watch, watch_at = CopyWatch(), 0.0
    while True:  # the request is idempotent, so it is safe to resend
        result = change_member(leader_endpoint, request, POLL_TIMEOUT_S, node=leader.node)
        status = result.response
        if result.rejection:
            raise _MemberError(result.rejection)
        if status is None or status.leader != status.node:
            leader, leader_endpoint = _wait_for_leader(endpoints, deadline, ignore_node=options.node)
        elif status.refusal:
            raise _MemberError(status.refusal)
        elif _is_applied(request, status):
            break
        else:
            leader = status
        message = leader.progress or "the membership has not changed"
        now = time.monotonic()
        if request.kind in (ChangeKind.ADD, ChangeKind.REPLACE) and now >= min(watch_at, deadline):
            # The leader knows only the new node's slot, which stays the same during a snapshot.
            if watch.update(leader, query_status([request.endpoint], POLL_TIMEOUT_S).nodes[0].response):
                deadline = time.monotonic() + options.request_timeout
            watch_at = time.monotonic() + WATCH_INTERVAL_S
        # Show the snapshot's progress only if nothing else delays the change, or it would hide a problem to fix.
        if watch.activity and CATCHING_UP in message:
            message = f"node {request.node} {watch.activity}"
        if now >= deadline:
            raise _MemberError(f"timed out after {options.request_timeout:g} s: {message}. {UNKNOWN_OUTCOME}")
        progress.show(message)
        time.sleep(POLL_INTERVAL_S)
    is_changed = status.epoch != initial_epoch
    if not is_changed:
        print_error(command, f"nothing to do: node {options.node} {NO_OP_REASONS[options.kind]}")
        for hint in describe_non_members(poll_members(endpoints)):  # the user may have meant a different change
            print_error(command, hint)
    leader, _ = _wait_for_leader(endpoints, deadline, min_epoch=status.epoch)
    if is_changed and not options.json:
        print_error(command, f"{OUTCOMES[options.kind]} node {options.node}")
    return leader


def _build_request(
    options: argparse.Namespace, leader: StatusResponse, deadline: float, progress: Progress
) -> ChangeMember:
    kind, node_id = ChangeKind[options.kind.upper()], options.node
    member = _find_member(leader, node_id)
    endpoint, incarnation = "", 0
    if kind is not ChangeKind.REMOVE:
        endpoint = options.endpoint or (member.endpoint if member else "")
    if kind is ChangeKind.ADD and member and member.endpoint == endpoint:
        incarnation = member.joined_as  # a node that has already been added does not have to be running
    # Skip the incarnation lookup when replacing a non-member. The leader will refuse with a clearer error.
    if not incarnation and (kind is ChangeKind.ADD or (kind is ChangeKind.REPLACE and member)):
        status = _wait_for_node(options, endpoint, deadline, progress)
        _validate_joining_node(status, node_id, endpoint, leader)
        incarnation = status.joined_as
    return ChangeMember(1, kind, node_id, endpoint, incarnation, leader.epoch)


def _find_member(status: StatusResponse, node_id: int) -> MemberStatus | None:
    return next((member for member in status.members if member.node == node_id), None)


def _wait_for_node(options: argparse.Namespace, endpoint: str, deadline: float, progress: Progress) -> StatusResponse:
    """Return the status of the node at `endpoint`, which may still be starting."""
    if not endpoint:
        raise _MemberError(f"the address of node {options.node} is unknown; specify its ENDPOINT")
    message = f"node {options.node} is not responding at {endpoint}; start it with --join"
    while True:
        node = query_status([endpoint], POLL_TIMEOUT_S).nodes[0]
        if node.response is not None:
            return node.response
        if node.key_refused:
            raise _MemberError(f"{endpoint}: {node.error}")
        if time.monotonic() >= deadline:
            raise _MemberError(f"timed out after {options.request_timeout:g} s: {message}")
        progress.show(message)
        time.sleep(POLL_INTERVAL_S)


def _validate_joining_node(status: StatusResponse, node_id: int, endpoint: str, leader: StatusResponse) -> None:
    """Check that the node at `endpoint` is waiting to join this cluster."""
    if status.node != node_id:
        raise _MemberError(f"{endpoint} is node {status.node}, not node {node_id}; correct the ID or the endpoint")
    if not status.joined_as or status.identity not in (0, leader.identity):
        raise _MemberError(f"node {node_id} at {endpoint} was not started with --join on an empty directory")
    if cause := describe_old_release(status, leader):
        raise _MemberError(f"{cause}; upgrade it to {leader.version}, and then run this command again")


def _is_applied(request: ChangeMember, leader: StatusResponse) -> bool:
    member = _find_member(leader, request.node)
    if request.kind == ChangeKind.REMOVE:
        return member is None
    if member is None or not leader.epoch:
        return False
    return member.endpoint == request.endpoint and request.incarnation in (0, member.joined_as)


def _wait_for_leader(
    endpoints: list[str], deadline: float, *, min_epoch: int = 0, ignore_node: int = 0
) -> tuple[StatusResponse, str]:
    """Wait until the leader has reached `min_epoch` and every responding member is at the same epoch as the leader.

    `ignore_node` is left out of the comparison. Return the leader's status and endpoint.
    """
    while True:
        cluster = poll_members(endpoints)
        if not min_epoch and (conflict := find_cluster_conflict(cluster)):
            raise _MemberError(conflict)
        leader = next(
            (
                node
                for node in cluster.nodes
                if node.response and node.response.node == node.response.leader == cluster.leader
            ),
            None,
        )
        if not cluster.leader:
            reason = explain_unhealthy(cluster)
        elif leader is None or leader.response is None:
            reason = f"the leader, node {cluster.leader}, is not responding"
        elif not (reason := _describe_lag(cluster, leader.response, min_epoch, ignore_node)):
            return leader.response, leader.endpoint
        if time.monotonic() >= deadline:
            raise _MemberError(reason)
        time.sleep(POLL_INTERVAL_S)


def _describe_lag(cluster: ClusterStatus, leader: StatusResponse, min_epoch: int, ignore_node: int) -> str:
    """Describe the first member that has not applied the latest membership change, or return "" if all have."""
    if leader.epoch < min_epoch:
        return f"the leader, node {leader.node}, has not applied the change yet"
    for status in cluster.responses:
        if status.node != ignore_node and leader.includes(status) and status.epoch != leader.epoch:
            return (
                f"node {status.node} has not applied the latest membership change yet; "
                "wait for it to catch up, or stop it"
            )
    return ""
