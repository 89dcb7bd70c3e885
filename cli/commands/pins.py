"""`lessor pin`, `unpin` and `pins`: names whose leases do not expire while they are pinned."""

import argparse
from typing import Any

from ...client.operations import Pinned
from .. import exit_codes
from ..lists import print_list
from ..names import PATHS, add_name, called, path_fields, path_of, shown
from ..options import add_all, client, finish, where
from ..output import print_json, printable
from ..parser import Commands, Parser

PIN_SUMMARY = "Pin a name: while it is pinned, the leases on it do not expire."
PIN_NOTES = (
    """
ENTITY is any text that says who pins the name, such as an operator or a machine. Several entities can pin a name.

The holder can still release a pinned lease, and an operator can break it. If its client cannot renew it, that client
still counts it as lost at the deadline.
"""
    + PATHS
)
PIN_EXAMPLES = """
lessor pin nightly-report ops/ticket-42
lessor pin --path users/42 ops/ticket-42
"""
UNPIN_SUMMARY = "Remove the pin of ENTITY. After the last pin is removed, an overdue lease ends at once."
UNPIN_EXAMPLES = """
lessor unpin nightly-report ops/ticket-42
"""
LIST_SUMMARY = "List all pinned names, and who pins them."
LIST_EXAMPLES = """
lessor pins
lessor pins --json | jq -r '.pins[].name'
"""
CODES = "0 2 74 121 128+N"


def register(commands: "Commands[Parser]") -> None:
    """Add the commands to the command line."""
    for name, help_, summary, notes, examples, run in (
        ("pin", "keep leases on a name from expiring", PIN_SUMMARY, PIN_NOTES, PIN_EXAMPLES, run_pin),
        ("unpin", "remove a pin", UNPIN_SUMMARY, PATHS, UNPIN_EXAMPLES, run_unpin),
    ):
        parser = commands.add_parser(
            name,
            help=help_,
            usage=f"lessor {name} NAME ENTITY [options]",
            summary=summary,
            notes=notes,
            examples=examples,
            codes=CODES,
        )
        add_name(parser, "the pinned name", ("ENTITY", "who pins it"))
        finish(parser, run)
    parser = commands.add_parser("pins", help="list pins", summary=LIST_SUMMARY, examples=LIST_EXAMPLES, codes=CODES)
    add_all(parser)
    finish(parser, run_list)


def run_pin(options: argparse.Namespace) -> int:
    """Pin a name."""
    with client(options) as service:
        changed = service.pin(path_of(options), options.entity)
    return _report(options, "pinned" if changed else "already pinned", changed=changed)


def run_unpin(options: argparse.Namespace) -> int:
    """Remove a pin."""
    with client(options) as service:
        changed = service.unpin(path_of(options), options.entity)
    return _report(options, "unpinned" if changed else "was not pinned", changed=changed)


def run_list(options: argparse.Namespace) -> int:
    """List the pinned names."""
    with client(options) as service:
        found = service.pins(all_namespaces=options.all)
    rows = [[pin.namespace, shown(pin.path), ", ".join(map(printable, pin.entities))] for pin in found]
    header = ["NAMESPACE", "NAME", "PINNED BY"]
    return print_list(
        options, "pins", map(_as_json, found), header, rows, nothing=f"nothing is pinned {where(options)}"
    )


def _as_json(pin: Pinned) -> dict[str, Any]:
    return {"name": pin.name, "path": list(pin.path), "namespace": pin.namespace, "entities": list(pin.entities)}


def _report(options: argparse.Namespace, what: str, *, changed: bool) -> int:
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        by = printable(options.entity)
        print(f"{what}: {called(path_of(options))} in namespace {options.namespace!r} by {by}")
    return exit_codes.OK
