"""`lessor top`: shows who holds what, who waits and what was lost, and keeps that up to date."""

import argparse
import signal
import sys
import time
from typing import Final

from ... import exit_codes
from ...errors import ServerMissing
from ...options import add_endpoints, client, some_time
from ...parser import Commands, Parser
from .keyboard import single_keys
from .poller import Observer
from .screen import screen

SUMMARY = "Show who holds what, who waits and what was lost, and keep that up to date."
NOTES = """
It shows the nodes, the oldest holders and the longest queues of all namespaces, and the latest leases that expired or
were broken. `q` or Ctrl-C ends it. If stdout is no terminal, it prints everything once.

For programs, `lessor status`, `lessor ls --all` and `lessor watch --all` have --json.
"""
EXAMPLES = """
lessor top --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor top --once                             print it once
"""

SHARE: Final = 5
"""After a look that took a second, wait this many seconds: with 100,000 leases each look keeps the leader busy."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "top",
        help="show who holds what and who waits, live",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 128+N",
        failure="printed once, and the service cannot be used",
    )
    add_endpoints(parser)
    parser.option("--every", metavar="TIME", read=some_time, default=1.0, shown="1s", help="how often to look")
    parser.switch("--once", help="print everything once, without a limit to its height")
    parser.set_defaults(run=run, parser=parser, request_timeout=2.0)


def run(options: argparse.Namespace) -> int:
    """Look and show, until a key ends it."""
    try:
        from rich.console import Console
    except ModuleNotFoundError as error:
        if str(error.name).partition(".")[0] != "rich":
            raise
        raise ServerMissing('rich is not installed; run: pip install "lessor[top]"') from None
    console = Console(highlight=False)
    with client(options, description="lessor top") as service:
        observer = Observer(service, options.endpoints)
        if options.once or not sys.stdout.isatty():
            look = observer.look()
            console.print(screen(look, console.width))
            return exit_codes.FAILED if look.problem else exit_codes.OK
        signal.signal(signal.SIGTERM, _end)
        with single_keys() as pressed, console.screen(hide_cursor=True) as display:
            while True:
                began = time.monotonic()
                display.update(screen(observer.look(), console.width, console.height))
                pause = max(options.every, SHARE * (time.monotonic() - began))
                if pressed(b"q", pause):
                    return exit_codes.OK


def _end(number: int, _frame: object) -> None:
    """End by an exception, so that the terminal is set as it was."""
    raise SystemExit(exit_codes.SIGNALLED + number)
