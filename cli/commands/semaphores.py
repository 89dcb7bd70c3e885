"""`lessor semaphores` and `lessor semaphore`: manage persistent semaphores, which exist until they are deleted."""

import argparse
from typing import Any

from ...client.errors import SemaphoreInUse
from ...client.operations import Semaphore
from ...client.serialization import data_fields
from .. import exit_codes
from ..claims import claims_at
from ..lists import print_list
from ..names import PATHS, add_name, called, path_fields, path_of, shown
from ..options import add_all, add_group, client, command_of, finish, positive, where
from ..output import complain, confirmed, counted, print_json, shown_data
from ..parser import Commands, Parser
from .show import all_as_json, print_all

SUMMARY = "List explicitly created semaphores with their limits, units held and number of waiters."
NOTES = """
`lessor lock NAME --count 1 --limit 4` uses an implicit semaphore, which exists only while it has holders or waiters.
Implicit semaphores are listed by `lessor ls`, not by this command.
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
SHOW_SUMMARY = "Show the units, data, holders and waiters of an explicitly created semaphore."
SHOW_EXAMPLES = """
lessor semaphore show workers
lessor semaphore show workers --json | jq .semaphore
"""

HEADER = "NAMESPACE NAME HELD LIMIT WAITING DATA".split()
NUMERIC_COLUMNS = "HELD LIMIT WAITING".split()
CODES = "0 1 2 74 121 128+N"
DATA_HELP = "free text to store and display with the semaphore"


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "semaphores", help="list semaphores", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes=CODES
    )
    add_all(parser)
    finish(parser, run_list)
    group = add_group(
        commands, "semaphore", "create, update, resize, show or delete a semaphore", GROUP_SUMMARY, GROUP_EXAMPLES
    )

    parser = _add_subcommand(group, "create", "create a semaphore", CREATE_SUMMARY, CREATE_EXAMPLES)
    parser.option("--limit", metavar="N", read=positive, required=True, help="the number of units")
    parser.option("--data", metavar="TEXT", default="", shown="none", help=DATA_HELP, variable="")
    finish(parser, run_create)

    parser = _add_subcommand(group, "update", "replace a semaphore's data", UPDATE_SUMMARY, UPDATE_EXAMPLES)
    parser.option("--data", metavar="TEXT", required=True, help=DATA_HELP, variable="")
    finish(parser, run_update)

    parser = _add_subcommand(group, "resize", "change a semaphore's limit", RESIZE_SUMMARY, RESIZE_EXAMPLES)
    parser.option("--limit", metavar="N", read=positive, required=True, help="the new number of units")
    finish(parser, run_resize)

    parser = _add_subcommand(group, "delete", "delete a semaphore", DELETE_SUMMARY, DELETE_EXAMPLES)
    parser.switch("--force", help="delete it even if it is in use")
    parser.switch("--yes", help="with --force: do not prompt for confirmation")
    finish(parser, run_delete)

    parser = _add_subcommand(group, "show", "show a semaphore", SHOW_SUMMARY, SHOW_EXAMPLES)
    finish(parser, run_show)


def _add_subcommand(group: "Commands[Parser]", name: str, help: str, summary: str, examples: str) -> Parser:  # noqa: A002
    parser = group.add_parser(
        name,
        help=help,
        usage=f"lessor semaphore {name} NAME [options]",
        summary=summary,
        notes=PATHS,
        examples=examples,
        codes=CODES,
    )
    add_name(parser, "the name of the semaphore")
    return parser


def run_list(options: argparse.Namespace) -> int:
    with client(options) as service:
        semaphores = service.semaphores(all_namespaces=options.all)
    rows = map(_semaphore_to_row, semaphores)
    objects = map(_semaphore_to_json, semaphores)
    empty_message = f"no semaphores have been created {where(options)}"
    return print_list(options, "semaphores", objects, HEADER, rows, numbers=NUMERIC_COLUMNS, nothing=empty_message)


def _semaphore_to_row(semaphore: Semaphore) -> list[Any]:
    name, data = shown(semaphore.path), shown_data(semaphore.data)
    return [semaphore.namespace, name, semaphore.units, semaphore.limit, semaphore.waiting, data]


def _semaphore_to_json(semaphore: Semaphore) -> dict[str, Any]:
    return {
        "name": semaphore.name,
        "path": list(semaphore.path),
        "namespace": semaphore.namespace,
        "limit": semaphore.limit,
        "units": semaphore.units,
        "waiting": semaphore.waiting,
        **data_fields(semaphore.data),
    }


def run_create(options: argparse.Namespace) -> int:
    with client(options) as service:
        service.create_semaphore(path_of(options), options.limit, options.data.encode(errors="surrogateescape"))
    return _report(options, "created")


def run_update(options: argparse.Namespace) -> int:
    with client(options) as service:
        changed = service.update_semaphore(path_of(options), options.data.encode(errors="surrogateescape"))
    return _report(options, "updated", changed=changed)


def run_resize(options: argparse.Namespace) -> int:
    with client(options) as service:
        changed = service.resize_semaphore(path_of(options), options.limit)
    return _report(options, "resized", changed=changed)


def run_delete(options: argparse.Namespace) -> int:
    path, command = path_of(options), command_of(options)
    with client(options) as service:
        if options.force:
            claims = claims_at(path, service.describe(path))
            usage = f"{counted(len(claims.holders), 'holder')} and {counted(len(claims.waiting), 'waiter')}"
            prompt = f"Semaphore {called(path)} has {usage}, who will lose their claims. Delete it?"
            if not confirmed(command, prompt, yes=options.yes):
                return exit_codes.FAILED
        try:
            service.delete_semaphore(path, force=options.force)
        except SemaphoreInUse as error:
            complain(command, f"{error}; run `lessor semaphore show` for details, or delete it with --force")
            return exit_codes.FAILED
    return _report(options, "deleted")


def run_show(options: argparse.Namespace) -> int:
    path = path_of(options)
    with client(options) as service:
        info = service.about(path)
    claims = claims_at(path, info.leases)
    if options.json:
        print_json(all_as_json(options.namespace, claims, info, {}, []))
    elif info.created:
        print_all(options.namespace, claims, info, {}, [])
    else:
        hint = "; run `lessor show` to see who holds the name" if claims.held else ""
        complain(command_of(options), f"semaphore {called(path)} was not created{hint}")
    return exit_codes.OK if info.created else exit_codes.FAILED


def _report(options: argparse.Namespace, action: str, *, changed: bool = True) -> int:
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        outcome = action if changed else "unchanged"
        print(f"{outcome}: semaphore {called(path_of(options))} in namespace {options.namespace!r}")
    return exit_codes.OK
