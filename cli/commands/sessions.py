"""`lessor sessions`: which clients are connected, and how much each holds and waits for."""

import argparse
from dataclasses import asdict

from ..lists import print_list
from ..options import add_all, client, finish, where
from ..output import printable, short
from ..parser import Commands, Parser

SUMMARY = "List the sessions of clients: the timeout of each, and how much it holds and waits for."
NOTES = """
A client opens a session when it first needs one. The session ends when the client closes it, or when nothing was heard
of the client for the session's timeout. Its leases without a ttl and its places in queues end with it.

ATTACH counts how often another client has taken the session over. This command opens no session.
"""
EXAMPLES = """
lessor sessions
lessor sessions --all                                  all namespaces
lessor sessions --json | jq '.sessions[] | select(.held > 100)'
"""

HEADER = "SESSION NAMESPACE TIMEOUT ATTACH HELD WAITING DESCRIPTION".split()
NUMBERS = "SESSION TIMEOUT ATTACH HELD WAITING".split()


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "sessions", help="list clients", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes="0 2 74 121 128+N"
    )
    add_all(parser)
    finish(parser, run)


def run(options: argparse.Namespace) -> int:
    """List the sessions."""
    with client(options) as service:
        found = service.sessions(all_namespaces=options.all)
    rows = [
        [
            session.number,
            session.namespace,
            short(session.timeout),
            session.attach,
            session.held,
            session.waiting,
            printable(session.description),
        ]
        for session in found
    ]
    objects = [asdict(session) for session in found]
    nothing = f"there is no session {where(options)}"
    return print_list(options, "sessions", objects, HEADER, rows, numbers=NUMBERS, nothing=nothing)
