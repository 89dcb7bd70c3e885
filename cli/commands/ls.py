"""`lessor ls`: who holds what, in which mode, until when, and how many wait."""

import argparse
from typing import Any

from ...client.views import LeaseView
from ..claims import PathClaims, as_json, claims_by_path, mode, resource_at
from ..lists import print_list
from ..names import shown
from ..options import add_all, client, finish, where
from ..output import printable, short
from ..parser import Commands, Parser

SUMMARY = "List the leases in a namespace: who holds them, in which mode, until when, and how many wait."
NOTES = """
Each holder of each path has one line. Paths of several segments look as --path reads them: /users/42.
"""
EXAMPLES = """
lessor ls
lessor ls --all                                        all namespaces
lessor ls --json | jq '.leases[] | select(.waiting != [])'
"""

HEADER = "NAMESPACE NAME HOLDER TOKEN MODE HELD EXPIRES WAITING".split()
NUMBERS = "TOKEN HELD EXPIRES WAITING".split()


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "ls", help="list leases", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes="0 2 74 121 128+N"
    )
    add_all(parser)
    finish(parser, run)


def run(options: argparse.Namespace) -> int:
    """List the leases."""
    with client(options) as service:
        found = claims_by_path(service.leases(all_namespaces=options.all))
    return print_list(
        options,
        "leases",
        [as_json(namespace, claims) for namespace, claims in found],
        HEADER,
        [[namespace, *row] for namespace, claims in found for row in _rows(claims)],
        numbers=NUMBERS,
        nothing=f"nothing is held {where(options)}",
    )


def _rows(claims: PathClaims) -> list[list[Any]]:
    """Return one row for each holder. The first one also has the number of waiting claims."""
    if not claims.holders:
        return [[shown(claims.path), "-", "-", "-", "-", "-", len(claims.waiting)]]
    rows = [_row(claims, view) for view in claims.holders]
    rows[0][-1] = len(claims.waiting)
    return rows


def _row(claims: PathClaims, view: LeaseView) -> list[Any]:
    return [
        shown(claims.path),
        printable(view.holder),
        view.token,
        mode(resource_at(view, claims.path)),
        short(view.held_for),
        f"in {short(view.expires_in)}",
        "",
    ]
