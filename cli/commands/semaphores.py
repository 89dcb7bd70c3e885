"""`lessor semaphores` and `lessor semaphore`: manage persistent semaphores, which exist until they are deleted."""

import argparse
from typing import Any

from ...client.errors import SemaphoreInUse
from ...client.operations import Semaphore
from ...client.ops.serialization import data_fields, location_fields
from ...core.text import format_shell_name
from .. import exit_codes
from ..blocks import find_blocks
from ..claims import claims_at
from ..connection import connect_client
from ..name_hints import connect_for_name
from ..names import PATH_HELP, add_name_argument, format_path, get_path, path_fields, respell_names
from ..options import (
    add_all_namespaces,
    add_group,
    describe_scope,
    get_command_name,
    positive_int,
    recommend_here,
    setup_client_command,
)
from ..output import confirm, format_data, pluralize, print_error, print_json, print_list
from ..parser import Commands, Parser
from .show import details_to_json, print_details

SUMMARY = "List persistent semaphores with their limits, units held and number of waiters."
NOTES = """
`lessor lock NAME --count 1 --limit 4` uses an ephemeral semaphore, which exists only while it has holders or waiters.
Ephemeral semaphores are listed by `lessor ls`, not by this command.
"""
EXAMPLES = """
lessor semaphores
lessor semaphores --json | jq '.semaphores[] | select(.units == .limit)'
"""
GROUP_SUMMARY = "Create, update, resize, show or delete a semaphore."
GROUP_EXAMPLES = """
lessor semaphore create workers --limit 4
lessor lock workers --count 1 -- ./work
"""
CREATE_SUMMARY = "Create a semaphore with --limit units. It exists until it is deleted."
CREATE_EXAMPLES = """
lessor semaphore create workers --limit 4 --data "see the runbook, page 7"
"""
UPDATE_SUMMARY = "Replace a semaphore's data."
UPDATE_EXAMPLES = """
lessor semaphore update workers --data "moved to h9"
"""
RESIZE_SUMMARY = "Change a semaphore's limit. Current holders keep their units, even if they exceed the new limit."
RESIZE_EXAMPLES = """
lessor semaphore resize workers --limit 6
"""
DELETE_SUMMARY = "Delete a semaphore. If it is in use, --force is required and its holders lose their leases."
DELETE_EXAMPLES = """
lessor semaphore delete workers
lessor semaphore delete workers --force --yes
"""
SHOW_SUMMARY = "Show the units, data, holders and waiters of a persistent semaphore."
SHOW_EXAMPLES = """
lessor semaphore show workers
lessor semaphore show workers --json | jq .semaphore
"""

HEADER = "NAMESPACE NAME HELD LIMIT WAITING DATA".split()
NUMERIC_COLUMNS = "HELD LIMIT WAITING".split()
CODES = "0 1 2 74 121 128+N"
DATA_HELP = "free text to store and display with the semaphore"


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "semaphores", help="list semaphores", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes=CODES
    )
    add_all_namespaces(parser)
    setup_client_command(parser, run_list)
    group = add_group(
        commands, "semaphore", "create, update, resize, show or delete a semaphore", GROUP_SUMMARY, GROUP_EXAMPLES
    )

    parser = _add_subcommand(group, "create", "create a semaphore", CREATE_SUMMARY, CREATE_EXAMPLES)
    parser.option("--limit", refuses_env=True, parse=positive_int, required=True, help="the number of units")
    parser.option("--data", metavar="TEXT", default="", default_text="none", help=DATA_HELP)
    setup_client_command(parser, run_create)

    parser = _add_subcommand(group, "update", "replace a semaphore's data", UPDATE_SUMMARY, UPDATE_EXAMPLES)
    parser.option("--data", metavar="TEXT", required=True, help=DATA_HELP)
    setup_client_command(parser, run_update)

    parser = _add_subcommand(group, "resize", "change a semaphore's limit", RESIZE_SUMMARY, RESIZE_EXAMPLES)
    parser.option("--limit", refuses_env=True, parse=positive_int, required=True, help="the new number of units")
    setup_client_command(parser, run_resize)

    parser = _add_subcommand(group, "delete", "delete a semaphore", DELETE_SUMMARY, DELETE_EXAMPLES)
    parser.switch("--force", refuses_env=True, help="delete it even if it is in use")
    parser.switch("--yes", refuses_env=True, help="with --force: do not prompt for confirmation")
    setup_client_command(parser, run_delete)

    parser = _add_subcommand(group, "show", "show a semaphore", SHOW_SUMMARY, SHOW_EXAMPLES)
    setup_client_command(parser, run_show)


def _add_subcommand(group: Commands[Parser], name: str, help_: str, summary: str, examples: str) -> Parser:
    parser = group.add_parser(
        name,
        help=help_,
        usage=f"lessor semaphore {name} NAME [options]",
        summary=summary,
        notes=PATH_HELP,
        examples=examples,
        codes=CODES,
    )
    add_name_argument(parser, "the name of the semaphore")
    return parser


def run_list(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        semaphores = client.semaphores(all_namespaces=options.all)
    rows = map(_semaphore_to_row, semaphores)
    objects = map(_semaphore_to_json, semaphores)
    empty_message = f"no semaphores have been created {describe_scope(options)}"
    return print_list(
        options, "semaphores", objects, HEADER, rows, numeric_columns=NUMERIC_COLUMNS, empty_message=empty_message
    )


def _semaphore_to_row(semaphore: Semaphore) -> list[Any]:
    name, data = format_path(semaphore.path), format_data(semaphore.data)
    return [semaphore.namespace, name, semaphore.units, semaphore.limit, semaphore.waiting, data]


def _semaphore_to_json(semaphore: Semaphore) -> dict[str, Any]:
    return {
        **location_fields(semaphore.namespace, semaphore.path),
        "limit": semaphore.limit,
        "units": semaphore.units,
        "waiting": semaphore.waiting,
        **data_fields(semaphore.data),
    }


def run_create(options: argparse.Namespace) -> int:
    with connect_for_name(options) as client:
        client.create_semaphore(get_path(options), options.limit, options.data.encode(errors="surrogateescape"))
    return _report(options, "created")


def run_update(options: argparse.Namespace) -> int:
    with connect_for_name(options) as client:
        changed = client.update_semaphore(get_path(options), options.data.encode(errors="surrogateescape"))
    return _report(options, "updated", changed=changed)


def run_resize(options: argparse.Namespace) -> int:
    with connect_for_name(options) as client:
        changed = client.resize_semaphore(get_path(options), options.limit)
    return _report(options, "resized", changed=changed)


def run_delete(options: argparse.Namespace) -> int:
    path, command = get_path(options), get_command_name(options)
    with connect_for_name(options) as client:
        if options.force:
            claims = claims_at(path, client.describe(path))
            usage = f"{pluralize(len(claims.holders), 'holder')} and {pluralize(len(claims.waiting), 'waiter')}"
            prompt = f"Semaphore {format_shell_name(path)} has {usage}, who will lose their claims. Delete it?"
            if not confirm(command, prompt, yes=options.yes):
                return exit_codes.FAILED
        try:
            client.delete_semaphore(path, force=options.force)
        except SemaphoreInUse as error:
            reason, show = respell_names(str(error), options), recommend_here(options, "semaphore show", path)
            print_error(command, f"{reason}; run `{show}` for details, or delete it with --force")
            return exit_codes.FAILED
    return _report(options, "deleted")


def run_show(options: argparse.Namespace) -> int:
    path = get_path(options)
    with connect_for_name(options) as client:
        info, blocks = client.about(path), find_blocks(client, path)
    claims = claims_at(path, info.leases)
    if options.json:
        print_json(details_to_json(options.namespace, claims, info, blocks, []))
    elif info.created:
        print_details(options, claims, info, blocks, [])
    else:
        hint = f"; run `{recommend_here(options, 'show', path)}` to see the current holder" if claims.held else ""
        print_error(get_command_name(options), f"semaphore {format_shell_name(path)} was not created{hint}")
    return exit_codes.OK if info.created else exit_codes.FAILED


def _report(options: argparse.Namespace, action: str, *, changed: bool = True) -> int:
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        outcome = action if changed else "unchanged"
        print(f"{outcome}: semaphore {format_shell_name(get_path(options))} in namespace {options.namespace!r}")
    return exit_codes.OK
