"""`lessor ls`: lists leases with their holders, modes, expiry times and queue lengths."""

import argparse
from typing import Any

from ...client.views import LeaseView
from ..claims import PathClaims, claims_by_path, claims_to_json, format_mode, resource_at
from ..names import format_path
from ..options import add_all_namespaces, connect_client, describe_scope, setup_client_command
from ..output import format_duration, print_list, printable
from ..parser import Commands, Parser

SUMMARY = "List the leases in a namespace with their holders, modes, expiry times and number of waiters."
NOTES = """
There is one line per holder of each path. Multi-segment paths are printed in --path syntax, such as /users/42.
"""
EXAMPLES = """
lessor ls
lessor ls --all                                        all namespaces
lessor ls --json | jq '.leases[] | select(.waiting != [])'
"""

HEADER = "NAMESPACE NAME HOLDER TOKEN MODE HELD EXPIRES WAITING".split()
NUMERIC_COLUMNS = "TOKEN HELD EXPIRES WAITING".split()


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "ls", help="list leases", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes="0 2 74 121 128+N"
    )
    add_all_namespaces(parser)
    setup_client_command(parser, run)


def run(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        entries = claims_by_path(client.leases(all_namespaces=options.all))
    return print_list(
        options,
        "leases",
        [claims_to_json(namespace, claims) for namespace, claims in entries],
        HEADER,
        [[namespace, *row] for namespace, claims in entries for row in _build_rows(claims)],
        numeric_columns=NUMERIC_COLUMNS,
        empty_message=f"no leases {describe_scope(options)}",
    )


def _build_rows(claims: PathClaims) -> list[list[Any]]:
    """Build one row per holder. Only the first row shows the number of waiters."""
    if not claims.holders:
        return [[format_path(claims.path), "-", "-", "-", "-", "-", len(claims.waiting)]]
    rows = [_build_row(claims, view) for view in claims.holders]
    rows[0][-1] = len(claims.waiting)
    return rows


def _build_row(claims: PathClaims, view: LeaseView) -> list[Any]:
    return [
        format_path(claims.path),
        printable(view.holder),
        view.token,
        format_mode(resource_at(view, claims.path)),
        format_duration(view.held_for),
        f"in {format_duration(view.expires_in)}",
        "",
    ]
