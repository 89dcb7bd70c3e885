"""`lessor member can-stop`: wait until a node can be stopped without losing the majority."""

import argparse
import time
from typing import Final

from ...core.diagnostics.maintenance import find_stop_blocker
from ...core.errors import LessorError
from .. import exit_codes
from ..errors import find_key_refusal
from ..options import positive_int, setup_cluster_command
from ..output import print_json, printable
from ..parser import Commands, Parser
from ..polling import POLL_INTERVAL_S, Progress, poll_members

SUMMARY: Final = "Wait until node N can be stopped without losing the majority."
NOTES: Final = """
A majority of the members, not counting N, must be running, voting, caught up and connected to each other. Node N itself
may be in any state. The command changes nothing and reserves nothing, so stop only one node at a time.
"""
EXAMPLES: Final = """
lessor member can-stop 2
lessor member can-stop 2 --request-timeout 15m
"""


def register(group: Commands[Parser]) -> None:
    parser = group.add_parser(
        "can-stop",
        help="wait until a node can be stopped safely",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="it is not safe to stop the node",
    )
    parser.add_argument("node", metavar="N", type=positive_int, help="the node ID")
    setup_cluster_command(parser, run, timeout=30.0)


def run(options: argparse.Namespace) -> int:
    deadline, progress = time.monotonic() + options.request_timeout, Progress("member can-stop")
    applied_upto = 0
    while True:
        cluster = poll_members(options.endpoints)
        if not cluster.responses and (refusal := find_key_refusal(cluster)):
            raise LessorError(refusal)
        applied_upto = applied_upto or max((status.applied_upto for status in cluster.responses), default=0)
        if not (blocker := printable(find_stop_blocker(options.node, cluster.by_endpoint, applied_upto))):
            break
        if time.monotonic() >= deadline:
            raise LessorError(f"node {options.node} must keep running: {blocker}")
        progress.show(blocker)
        time.sleep(POLL_INTERVAL_S)
    if options.json:
        print_json({"node": options.node, "can_stop": True})
    else:
        print(f"node {options.node} can be stopped")
    return exit_codes.OK
