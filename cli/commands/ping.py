"""`lessor ping`: whether nodes answer at all, for health checks that restart a node."""

import argparse

from ...client.status import ask_status
from .. import exit_codes
from ..options import add_endpoints, add_request_timeout
from ..output import complain
from ..parser import Commands, Parser

SUMMARY = "Check that the node at each endpoint answers."
NOTES = """
Use it for health checks that restart a node. It does not matter whether a leader is known: if the other nodes are down,
restarting this one does not help. To check whether the service is ready, use `lessor status`.
"""
EXAMPLES = """
lessor ping --endpoints tcp://127.0.0.1:7411
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "ping",
        help="check that a node answers",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a node does not answer",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 5.0)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Ask all nodes, and report those that do not answer."""
    silent = [node for node in ask_status(options.endpoints, options.request_timeout).nodes if node.answer is None]
    for node in silent:
        complain("ping", f"the node at {node.endpoint} does not answer: {node.error}")
    return exit_codes.FAILED if silent else exit_codes.OK
