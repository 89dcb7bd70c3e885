"""`lessor init`: founds a cluster, once, from nodes that wait on empty directories."""

import argparse
import time
from typing import Final

from ...client.status import ClusterStatus, init_cluster
from ...core import limits
from ...core.errors import LessorError
from ...core.wire.requests import StatusAnswer
from .. import exit_codes
from ..options import add_endpoints, add_json, add_request_timeout, whole
from ..output import complain, print_json, table
from ..parser import Commands, Parser
from ..polling import ASK_S, POLL_S, Progress, ask_members
from .status import two_clusters, without_vote

SUMMARY: Final = "Found a cluster from nodes that were started with --join on empty directories."
NOTES: Final = """
The command waits until all members run, reach each other and have the same options. It returns when one of them leads.
Running it again changes nothing and exits with 0, so a deployment may run it at every start.

A node that later loses its directory waits for `lessor member replace`. Keep all members in its --cluster: if that
names only this node, and its cluster cannot reach it, this command founds a second one.
"""
EXAMPLES: Final = """
lessor init --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor init --tokens-above 5000000           continue above the fencing tokens of an earlier system
"""


class _Refused(LessorError):
    """No cluster was founded, or it is not what was asked for."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "init",
        help="found a cluster, once",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a member is missing, not empty or configured differently; or the cluster exists with lower tokens",
    )
    parser.option(
        "--tokens-above", metavar="N", read=_tokens, default=0, help="grant only fencing tokens larger than this"
    )
    add_endpoints(parser)
    add_request_timeout(parser, 30.0)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _tokens(text: str) -> int:
    number = whole(text)
    if number > limits.TOKENS_ABOVE_MAX:
        raise argparse.ArgumentTypeError(f"must be at most {limits.TOKENS_ABOVE_MAX}, got {text!r}")
    return number


def run(options: argparse.Namespace) -> int:
    """Found the cluster unless it exists, and print its members."""
    try:
        cluster, founded = _initialize(options)
        newest = max(cluster.answers, key=lambda answer: answer.applied_upto)
        if newest.last_token < options.tokens_above:
            raise _Refused(  # noqa: TRY301 - reported like the others
                f"the cluster exists already, and its tokens continue above {newest.last_token}, not "
                f"{options.tokens_above}: nothing was changed. Found a new one on empty directories"
            )
    except _Refused as refused:
        complain("init", str(refused))
        return exit_codes.FAILED
    if options.json:
        members = {str(member.node): member.endpoint for member in newest.members}
        print_json({"founded": founded, "cluster": newest.cluster, "cluster_id": newest.identity, "members": members})
    else:
        print(f"cluster {newest.cluster!r} " + ("is founded" if founded else "exists already; nothing was changed"))
        print(table(["NODE", "ENDPOINT"], [[each.node, each.endpoint] for each in newest.members], ["NODE"]))
    for line in without_vote(cluster):
        complain("init", line)
    return exit_codes.OK


def _initialize(options: argparse.Namespace) -> tuple[ClusterStatus, bool]:
    """Return the status of the cluster once it exists, and whether that took this command."""
    deadline, progress = time.monotonic() + options.request_timeout, Progress("init")
    requested = False
    while True:
        cluster = ask_members(options.endpoints)
        _require_one_cluster(cluster)
        founded = [answer for answer in cluster.answers if answer.applied_upto]
        if founded and (not requested or (cluster.leader and len(founded) == len(cluster.answers))):
            return cluster, requested
        if founded:
            waits_for = "the cluster is founded, but not all nodes have joined it yet: see `lessor doctor`"
        else:
            waits_for, asked = _request(cluster, options.tokens_above)
            requested |= asked
        if time.monotonic() >= deadline:
            raise _Refused(f"after {options.request_timeout:g} s, {waits_for}")
        progress.show(waits_for)
        time.sleep(POLL_S)


def _require_one_cluster(cluster: ClusterStatus) -> None:
    if conflict := two_clusters(cluster):
        raise _Refused(conflict)
    for node in cluster.nodes:
        if node.refused:
            raise _Refused(f"{node.endpoint}: {node.error}")


def _request(cluster: ClusterStatus, tokens_above: int) -> tuple[str, bool]:
    """Ask the node with the lowest number to found the cluster. Return what to wait for, and whether it was asked."""
    if not cluster.answers:
        return "no node answers: start each with `lessor serve --join`, and check --endpoints", False
    first = cluster.answers[0]
    _require_members(cluster, first)
    lowest = min(first.members, key=lambda member: member.node)
    endpoint = next((node.endpoint for node in cluster.nodes if node.answer and node.answer.node == lowest.node), None)
    if endpoint is None:
        return f"node {lowest.node} does not answer at {lowest.endpoint}: start it with --join", False
    asked = init_cluster(endpoint, tokens_above, ASK_S)
    if asked.answer is None:
        if asked.rejected:
            raise _Refused(asked.rejected)
        return f"node {lowest.node} does not answer at {endpoint}: {asked.error}", True
    if asked.answer.refusal and not _exists_by_now(cluster):
        raise _Refused(asked.answer.refusal)
    return asked.answer.progress or "the nodes are starting the cluster", not asked.answer.refusal


def _require_members(cluster: ClusterStatus, first: StatusAnswer) -> None:
    for node in cluster.nodes:
        answer = node.answer
        if answer is not None and not answer.incarnation:
            raise _Refused(f"the node at {node.endpoint} runs an older release, which has no `lessor init`: upgrade it")
        if answer is not None and all(member.node != answer.node for member in first.members):
            raise _Refused(
                f"node {answer.node} at {node.endpoint} is not in the --cluster of node {first.node}: "
                "start all nodes with the same options, or correct --endpoints"
            )


def _exists_by_now(before: ClusterStatus) -> bool:
    """Return whether a refusal came because another `lessor init` was quicker."""
    return any(answer.applied_upto for answer in ask_members([node.endpoint for node in before.nodes]).answers)
