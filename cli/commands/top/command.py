"""`lessor top`: show a live view of lease holders, wait queues and recently lost leases."""

import argparse
import signal
import sys
import time
from typing import Final

lazy from rich.console import Console

from ....client.logs import lock_log
from ... import exit_codes
from ...connection import connect_client
from ...errors import require_extra
from ...log import silenced
from ...options import add_endpoints, positive_duration
from ...parser import Commands, Parser
from .keyboard import cbreak_mode
from .poller import ClusterPoller
from .screen import render_screen

SUMMARY = "Show a live view of lease holders, wait queues and recently lost leases."
NOTES = """
Shows the nodes, the oldest holders and longest queues across all namespaces, and the leases that most recently expired
or were broken. Press `q` or Ctrl-C to quit. If stdout is not a terminal, the view is printed once.

Spreads, jobs and rate limits have the states that `lessor ls --work` gives, refreshed at most every five seconds.

Calls that wait for a rate limit count as waiting. Replicas of a spread that queue for its planner's lock do not.

For machine-readable output, use `lessor status`, `lessor ls --all` or `lessor watch --all` with --json.
"""
EXAMPLES = """
lessor top --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor top --once                             print once and exit
"""

BACKOFF_FACTOR: Final = 5
"""The minimum pause between polls, as a multiple of the time the last poll took. This limits the load on a leader
that has many leases to scan."""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "top",
        help="show a live view of holders and waiters",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 128+N",
        failure="the service is unavailable (only when printing once)",
    )
    add_endpoints(parser)
    parser.option("--every", env=True, parse=positive_duration, default="1s", help="the refresh interval")
    parser.switch("--once", env=True, help="print once, without truncating to the terminal height")
    parser.set_defaults(run=run, parser=parser, request_timeout=2.0)


def run(options: argparse.Namespace) -> int:
    require_extra("top", "rich")
    console = Console(highlight=False)
    with silenced(lock_log), connect_client(options, description="lessor top") as client:
        poller = ClusterPoller(client, options.endpoints)
        if options.once or not sys.stdout.isatty():
            result = poller.poll()
            console.print(render_screen(result, console.width))
            return exit_codes.FAILED if result.problem else exit_codes.OK
        signal.signal(signal.SIGTERM, _exit_on_signal)
        with cbreak_mode() as wait_for_key, console.screen(hide_cursor=True) as display:
            while True:
                start = time.monotonic()
                display.update(render_screen(poller.poll(), console.width, console.height))
                pause = max(options.every, BACKOFF_FACTOR * (time.monotonic() - start))
                if wait_for_key(b"q", pause):
                    return exit_codes.OK


def _exit_on_signal(signum: int, _frame: object) -> None:
    """Raise SystemExit so that the terminal settings are restored on the way out."""
    raise SystemExit(exit_codes.SIGNALLED + signum)
