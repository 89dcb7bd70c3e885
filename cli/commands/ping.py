"""`lessor ping`: a liveness check for individual nodes."""

import argparse

from ...client.ops.status import query_endpoints
from .. import exit_codes
from ..options import add_endpoints, add_request_timeout
from ..output import print_error
from ..parser import Commands, Parser

SUMMARY = "Check that the node at each endpoint responds."
NOTES = """
Use this as a liveness check. It succeeds even if there is no leader, because restarting a node does not help when its
peers are down. For a readiness check, use `lessor status`.
"""
EXAMPLES = """
lessor ping --endpoints tcp://127.0.0.1:7411
"""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "ping",
        help="check that a node responds",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a node did not respond",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 5.0)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    cluster = query_endpoints(options.endpoints, options.request_timeout)
    failed = [node for node in cluster.nodes if node.response is None]
    for node in failed:
        print_error("ping", f"the node at {node.endpoint} did not respond: {node.error}")
    return exit_codes.FAILED if failed else exit_codes.OK
