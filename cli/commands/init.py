"""`lessor init`: bootstrap a new cluster from nodes with empty data directories."""

import argparse
import time
from typing import Final

from ...client.ops.status import ClusterStatus, init_cluster, query_addresses
from ...core import limits
from ...core.diagnostics.conditions import ConditionKind
from ...core.diagnostics.diagnosis import find_duplicate_id, find_empty_replica
from ...core.errors import LessorError
from ...core.wire.requests import StatusResponse
from .. import exit_codes
from ..options import non_negative_int, recommend, setup_cluster_command
from ..output import print_error, print_json
from ..parser import Commands, Parser
from ..polling import POLL_INTERVAL_S, POLL_TIMEOUT_S, Progress, poll_members
from .status import describe_non_members, find_cluster_conflict, format_members

SUMMARY: Final = "Initialize a cluster from nodes that are waiting on empty data directories."
NOTES: Final = """
The command waits until all members are running, can reach each other and have matching options, and returns once a
leader is elected. It succeeds if the cluster already exists. Run it once, by hand: if every deployment ran it, a
cluster that had lost all its data would start again, and grant locks that are still held.

Fencing tokens start at the number of microseconds since 1970, so that they exceed those of any earlier cluster.

On a single server that has lost its data, old clients may still hold its locks. Restore a backup instead, or first wait
until the longest TTL has passed since the old server stopped.

If a node of a larger cluster loses its data, use `lessor member replace`, and keep all members in its --cluster. If the
node lists only itself and the existing cluster cannot reach it, this command would create a second cluster.
"""
EXAMPLES: Final = """
lessor init --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor init --tokens-above 5000000000000000    start above the fencing tokens of a previous system
"""


class _InitFailed(LessorError):
    """The cluster could not be initialized."""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "init",
        help="initialize a new cluster",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a member is missing, not empty or misconfigured, or an existing cluster's tokens are too low",
    )
    parser.option(
        "--tokens-above",
        env=True,
        metavar="N",
        parse=_parse_token,
        default=0,
        default_text="the clock",
        help="issue only fencing tokens greater than N",
    )
    setup_cluster_command(parser, run, timeout=30.0)


def _parse_token(text: str) -> int:
    number = non_negative_int(text)
    if number > limits.TOKENS_ABOVE_MAX:
        raise argparse.ArgumentTypeError(f"must be at most {limits.TOKENS_ABOVE_MAX}, got {text!r}")
    return number


def run(options: argparse.Namespace) -> int:
    cluster, created = _initialize(options)
    latest = max(cluster.responses, key=lambda status: status.applied_upto)
    if latest.last_token < options.tokens_above:
        raise _InitFailed(
            f"the cluster already exists and its last token is {latest.last_token}, which is below --tokens-above "
            f"{options.tokens_above}; nothing was changed. If no client has used it yet, stop all its nodes, and "
            "initialize a new cluster on empty data directories. Otherwise that would lose its data and grant locks "
            "that are still held; restoring a fresh backup keeps the data, and raises the tokens to the number of "
            "microseconds since 1970"
        )
    if options.json:
        members = {str(member.node): member.endpoint for member in latest.members}
        print_json({"founded": created, "cluster": latest.cluster, "cluster_id": latest.identity, "members": members})
    else:
        print(f"cluster {latest.cluster!r} " + ("initialized" if created else "already exists; nothing was changed"))
        print(format_members(latest))
    down = [condition.cause for condition in cluster.conditions if condition.name == ConditionKind.MEMBER_DOWN]
    for message in (*describe_non_members(cluster), *down):
        print_error("init", message)
    return exit_codes.OK


def _initialize(options: argparse.Namespace) -> tuple[ClusterStatus, bool]:
    """Poll until the cluster is initialized. Return its status and whether it was this command that initialized it."""
    deadline, progress = time.monotonic() + options.request_timeout, Progress("init")
    request_sent = False
    while True:
        cluster = poll_members(options.endpoints)
        _validate_endpoints(cluster)
        joined = [status for status in cluster.responses if status.applied_upto]
        if joined and (not request_sent or (cluster.leader and len(joined) == len(cluster.responses))):
            return cluster, request_sent
        if joined:
            doctor = recommend(options, "doctor")
            message = f"the cluster is initialized, but not all nodes have joined yet; run `{doctor}`"
        else:
            message, maybe_accepted = _request_init(cluster, options.tokens_above)
            request_sent |= maybe_accepted
        if time.monotonic() >= deadline:
            raise _InitFailed(f"timed out after {options.request_timeout:g} s: {message}")
        progress.show(message)
        time.sleep(POLL_INTERVAL_S)


def _validate_endpoints(cluster: ClusterStatus) -> None:
    if conflict := find_cluster_conflict(cluster):
        raise _InitFailed(conflict)
    for node in cluster.nodes:
        if node.key_refused:
            raise _InitFailed(f"{node.endpoint}: {node.error}")


def _request_init(cluster: ClusterStatus, tokens_above: int) -> tuple[str, bool]:
    """Send the init request to the member with the lowest ID.

    Return a progress message and whether the request may have been accepted.
    """
    if not cluster.responses:
        advice = "start the nodes with `lessor serve`, and list their own addresses in --endpoints"
        return f"no node is responding at {', '.join(node.endpoint for node in cluster.nodes)}; {advice}", False
    addresses = query_addresses([node.endpoint for node in cluster.nodes if node.response], POLL_TIMEOUT_S)
    if replica := find_empty_replica(addresses.by_endpoint):
        raise _InitFailed(f"nothing was changed: {replica}")
    if duplicate := find_duplicate_id(addresses.by_endpoint | cluster.by_endpoint):
        raise _InitFailed(f"nothing was changed: {duplicate}")
    reference = cluster.responses[0]
    _validate_members(cluster, reference)
    coordinator = min(reference.members, key=lambda member: member.node)
    endpoint = next(
        (node.endpoint for node in cluster.nodes if node.response and node.response.node == coordinator.node), None
    )
    if endpoint is None:
        return f"node {coordinator.node} is not responding at {coordinator.endpoint}; start it with --join", False
    result = init_cluster(endpoint, tokens_above, POLL_TIMEOUT_S, node=coordinator.node)
    if result.response is None:
        if result.rejection:
            raise _InitFailed(result.rejection)
        return f"node {coordinator.node} is not responding at {endpoint}: {result.error}", True
    if result.response.refusal and not _was_initialized_concurrently(cluster):
        raise _InitFailed(result.response.refusal)
    return result.response.progress or "the cluster is starting", not result.response.refusal


def _validate_members(cluster: ClusterStatus, reference: StatusResponse) -> None:
    for node in cluster.nodes:
        status = node.response
        if status is None:
            continue
        if all(member.node != status.node for member in reference.members):
            raise _InitFailed(
                f"node {status.node} at {node.endpoint} is missing from --cluster on node {reference.node}; "
                "start all nodes with the same options, or correct --endpoints"
            )


def _was_initialized_concurrently(cluster: ClusterStatus) -> bool:
    """Query the nodes again to see whether another `lessor init` won the race."""
    return any(status.applied_upto for status in poll_members([node.endpoint for node in cluster.nodes]).responses)
