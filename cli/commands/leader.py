"""`lessor leader transfer`: lets another node lead."""

import argparse
import time
from typing import Final

from ...client.status import ClusterStatus, ask_status, transfer_leadership
from .. import exit_codes
from ..options import add_endpoints, add_group, add_json, add_request_timeout, positive
from ..output import complain, print_json
from ..parser import Commands, Parser
from .status import what_is_wrong

SUMMARY: Final = "Let another node lead, for instance before you work on the machine of the leader."
NOTES: Final = """
Grants pause for a moment, as after an election, and no lease is lost. A leader that is stopped with SIGTERM hands over
by itself.
"""
EXAMPLES: Final = """
lessor leader transfer             to the node that is furthest in the log
lessor leader transfer --to 2
"""

POLL_S: Final = 0.02


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    group = add_group(commands, "leader", help="let another node lead", summary=SUMMARY, examples=EXAMPLES)
    parser = group.add_parser(
        "transfer",
        help="let another node lead",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="no node leads, --to does not answer, or another node leads now",
    )
    parser.option(
        "--to", metavar="N", read=positive, shown="the one furthest in the log", help="the node that should lead"
    )
    add_endpoints(parser)
    add_request_timeout(parser, 5.0)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Ask the leader, and wait until another node leads."""
    before = ask_status(options.endpoints, options.request_timeout)
    problem = _why_not(before, options.to)
    if problem:
        complain("leader transfer", problem)
        return exit_codes.FAILED
    leader = before.leader
    if leader != options.to:
        endpoint = next(node.endpoint for node in before.nodes if node.answer and node.answer.node == leader)
        asked = transfer_leadership(endpoint, options.to or 0, options.request_timeout)
        if asked.answer is None:
            complain("leader transfer", f"node {leader}, which leads, {asked.error}")
            return exit_codes.FAILED
        leader = _next_leader(options, before)
    if options.json:
        print_json({"leader": leader or None, "before": before.leader})
    elif leader:
        print(f"node {leader} leads" + (f", after node {before.leader}" if leader != before.leader else " already"))
    if not leader:
        complain("leader transfer", f"no other node leads after {options.request_timeout:g} s")
    elif options.to and leader != options.to:
        complain("leader transfer", f"node {options.to} could not lead; see `lessor doctor`")
    else:
        return exit_codes.OK
    return exit_codes.FAILED


def _why_not(cluster: ClusterStatus, successor: int | None) -> str:
    """Return why the leader cannot hand over, "" if it can."""
    if not cluster.healthy:
        return what_is_wrong(cluster)
    present = {answer.node for answer in cluster.answers}
    if cluster.leader not in present:
        return f"node {cluster.leader} leads, and does not answer at --endpoints{_place(cluster, cluster.leader)}"
    if successor and successor not in present:
        return f"node {successor} does not answer at --endpoints{_place(cluster, successor)}"
    if not successor and all(len(answer.members) == 1 for answer in cluster.answers):
        return "the cluster has only one node"
    return ""


def _place(cluster: ClusterStatus, node: int) -> str:
    """Return where other nodes reach this one, "" if no member has this number."""
    places = [member.endpoint for answer in cluster.answers for member in answer.members if member.node == node]
    return f", to which you can add {places[0]}" if places else ""


def _next_leader(options: argparse.Namespace, before: ClusterStatus) -> int:
    """Wait until a node leads under a later ballot, and return it, 0 if none does in time."""
    deadline = time.monotonic() + options.request_timeout
    while (left := deadline - time.monotonic()) > 0:
        now = ask_status(options.endpoints, min(left, 1.0))
        if now.leader and now.ballot > before.ballot:
            return now.leader
        time.sleep(POLL_S)
    return 0
