"""`lessor pin`, `unpin` and `pins`: manage pins, which prevent the leases on a name from expiring."""

import argparse
from typing import Any

from ...client.operations import Pinned
from ...client.ops.serialization import location_fields
from ...core.text import format_shell_name
from .. import exit_codes
from ..connection import connect_client
from ..name_hints import connect_for_name
from ..names import PATH_HELP, add_name_argument, format_path, get_path, path_fields
from ..options import add_all_namespaces, describe_scope, recommend, setup_client_command
from ..output import print_json, print_list, printable
from ..parser import Commands, Parser
from ..removals import report_removal

PIN_SUMMARY = "Pin a name so that the leases on it do not expire."
PIN_NOTES = """
ENTITY is free text that identifies the pin's owner, such as an operator or a machine. A name can have several pins.

A pinned lease can still be released by its holder or broken by an operator. A client that fails to renew a pinned lease
still treats it as lost at the deadline.
"""
PIN_EXAMPLES = """
lessor pin nightly-report ops/ticket-42
lessor pin --path users/42 ops/ticket-42
"""
UNPIN_SUMMARY = "Remove ENTITY's pin. Overdue leases expire as soon as the last pin is removed."
UNPIN_EXAMPLES = """
lessor unpin nightly-report ops/ticket-42
"""
LIST_SUMMARY = "List pinned names and the entities that pinned them."
LIST_EXAMPLES = """
lessor pins
lessor pins --json | jq -r '.pins[].name'
"""
HEADER = ["NAMESPACE", "NAME", "PINNED BY"]
CODES = "0 2 74 121 128+N"
UNPIN_CODES = "0 1 2 74 121 128+N"


def register(commands: Commands[Parser]) -> None:
    for name, help_, summary, notes, examples, run in (
        ("pin", "keep leases on a name from expiring", PIN_SUMMARY, PIN_NOTES, PIN_EXAMPLES, run_pin),
        ("unpin", "remove a pin", UNPIN_SUMMARY, "", UNPIN_EXAMPLES, run_unpin),
    ):
        parser = commands.add_parser(
            name,
            help=help_,
            usage=f"lessor {name} NAME ENTITY [options]",
            summary=summary,
            notes=notes + PATH_HELP,
            examples=examples,
            codes=UNPIN_CODES if name == "unpin" else CODES,
            failure="ENTITY has no pin on NAME" if name == "unpin" else "",
        )
        add_name_argument(parser, "the pinned name", ("ENTITY", "the pin's owner"))
        setup_client_command(parser, run)
    parser = commands.add_parser("pins", help="list pins", summary=LIST_SUMMARY, examples=LIST_EXAMPLES, codes=CODES)
    add_all_namespaces(parser)
    setup_client_command(parser, run_list)


def run_pin(options: argparse.Namespace) -> int:
    with connect_for_name(options) as client:
        changed = client.pin(get_path(options), options.entity)
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        print(f"{'pinned' if changed else 'already pinned'}: {_describe(options)}")
    return exit_codes.OK


def run_unpin(options: argparse.Namespace) -> int:
    with connect_for_name(options) as client:
        changed = client.unpin(get_path(options), options.entity)
    listing = recommend(options, "pins", namespace=options.namespace)
    problem = "" if changed else f"was not pinned: {_describe(options)}; `{listing}` lists the pins"
    fields = {**path_fields(options), "changed": changed}
    return report_removal(options, fields, f"unpinned: {_describe(options)}", problem)


def run_list(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        pins = client.pins(all_namespaces=options.all)
    rows = [[pin.namespace, format_path(pin.path), ", ".join(map(printable, pin.entities))] for pin in pins]
    empty_message = f"nothing is pinned {describe_scope(options)}"
    return print_list(options, "pins", map(_pin_to_json, pins), HEADER, rows, empty_message=empty_message)


def _pin_to_json(pin: Pinned) -> dict[str, Any]:
    return {**location_fields(pin.namespace, pin.path), "entities": list(pin.entities)}


def _describe(options: argparse.Namespace) -> str:
    return f"{format_shell_name(get_path(options))} in namespace {options.namespace!r} by {printable(options.entity)}"
