"""`lessor semaphores` and `lessor semaphore …`: semaphores that were created, and stay until they are deleted."""

import argparse
from typing import Any

from ...client.errors import SemaphoreInUse
from ...client.operations import Semaphore
from .. import exit_codes
from ..claims import claims_at
from ..lists import print_list
from ..names import PATHS, add_name, called, path_fields, path_of, shown
from ..options import add_all, add_group, client, command_of, finish, positive, where
from ..output import complain, confirmed, counted, data_fields, print_json, shown_data
from ..parser import Commands, Parser
from .show import all_as_json, print_all

SUMMARY = (
    "List the semaphores that were created: how many units each has, how many are held, and how many clients wait."
)
NOTES = """
`lessor lock NAME --count 1 --limit 4` uses a semaphore without creating it. Such a semaphore exists only while it is
held or waited for. `lessor ls` lists it, this command does not.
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
CREATE_SUMMARY = "Create a semaphore with --limit units. It stays until it is deleted."
CREATE_EXAMPLES = """
lessor semaphore create workers --limit 4 --data "see the runbook, page 7"
"""
UPDATE_SUMMARY = "Replace the data of a semaphore."
UPDATE_EXAMPLES = """
lessor semaphore update workers --data "moved to h9"
"""
RESIZE_SUMMARY = (
    "Change how many units a semaphore has. Its holders keep theirs, also if these are more than the new limit."
)
RESIZE_EXAMPLES = """
lessor semaphore resize workers --limit 6
"""
DELETE_SUMMARY = "Delete a semaphore. If it is in use, --force is needed, and its holders lose their leases."
DELETE_EXAMPLES = """
lessor semaphore delete workers
lessor semaphore delete workers --force --yes
"""
SHOW_SUMMARY = "Show a semaphore that was created: its units, its data, its holders, and who waits."
SHOW_EXAMPLES = """
lessor semaphore show workers
lessor semaphore show workers --json | jq .semaphore
"""

HEADER = "NAMESPACE NAME HELD LIMIT WAITING DATA".split()
NUMBERS = "HELD LIMIT WAITING".split()
CODES = "0 1 2 74 121 128+N"
DATA_HELP = "any text, stored with the semaphore and shown with it"


def register(commands: "Commands[Parser]") -> None:
    """Add the commands to the command line."""
    parser = commands.add_parser(
        "semaphores", help="list semaphores", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes=CODES
    )
    add_all(parser)
    finish(parser, run_list)
    group = add_group(
        commands, "semaphore", "create, update, resize, show or delete a semaphore", GROUP_SUMMARY, GROUP_EXAMPLES
    )

    parser = _add(group, "create", "create a semaphore", CREATE_SUMMARY, CREATE_EXAMPLES)
    parser.option("--limit", metavar="N", read=positive, required=True, help="the number of units")
    parser.option("--data", metavar="TEXT", default="", shown="none", help=DATA_HELP, variable="")
    finish(parser, run_create)

    parser = _add(group, "update", "replace its data", UPDATE_SUMMARY, UPDATE_EXAMPLES)
    parser.option("--data", metavar="TEXT", required=True, help=DATA_HELP, variable="")
    finish(parser, run_update)

    parser = _add(group, "resize", "change its number of units", RESIZE_SUMMARY, RESIZE_EXAMPLES)
    parser.option("--limit", metavar="N", read=positive, required=True, help="the new number of units")
    finish(parser, run_resize)

    parser = _add(group, "delete", "delete a semaphore", DELETE_SUMMARY, DELETE_EXAMPLES)
    parser.switch("--force", help="delete it even if it is in use")
    parser.switch("--yes", help="with --force: do not ask for a confirmation")
    finish(parser, run_delete)

    parser = _add(group, "show", "show a semaphore", SHOW_SUMMARY, SHOW_EXAMPLES)
    finish(parser, run_show)


def _add(group: "Commands[Parser]", name: str, help: str, summary: str, examples: str) -> Parser:  # noqa: A002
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
    """List the semaphores."""
    with client(options) as service:
        found = service.semaphores(all_namespaces=options.all)
    rows = [[one.namespace, shown(one.path), one.units, one.limit, one.waiting, shown_data(one.data)] for one in found]
    nothing = f"no semaphore was created {where(options)}"
    return print_list(options, "semaphores", map(_as_json, found), HEADER, rows, numbers=NUMBERS, nothing=nothing)


def _as_json(semaphore: Semaphore) -> dict[str, Any]:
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
    """Create a semaphore."""
    with client(options) as service:
        service.create_semaphore(path_of(options), options.limit, options.data.encode(errors="surrogateescape"))
    return _report(options, "created")


def run_update(options: argparse.Namespace) -> int:
    """Replace the data of a semaphore."""
    with client(options) as service:
        changed = service.update_semaphore(path_of(options), options.data.encode(errors="surrogateescape"))
    return _report(options, "updated", changed=changed)


def run_resize(options: argparse.Namespace) -> int:
    """Change the number of units of a semaphore."""
    with client(options) as service:
        changed = service.resize_semaphore(path_of(options), options.limit)
    return _report(options, "resized", changed=changed)


def run_delete(options: argparse.Namespace) -> int:
    """Delete a semaphore."""
    path, command = path_of(options), command_of(options)
    with client(options) as service:
        if options.force:
            claims = claims_at(path, service.describe(path))
            used = f"{counted(len(claims.holders), 'holder')} and {len(claims.waiting)} waiting"
            question = f"Semaphore {called(path)} has {used}. All of them lose it. Delete it?"
            if not confirmed(command, question, yes=options.yes):
                return exit_codes.FAILED
        try:
            service.delete_semaphore(path, force=options.force)
        except SemaphoreInUse as error:
            complain(command, f"{error}; `lessor semaphore show` lists the users, --force deletes it anyway")
            return exit_codes.FAILED
    return _report(options, "deleted")


def run_show(options: argparse.Namespace) -> int:
    """Show a semaphore."""
    path = path_of(options)
    with client(options) as service:
        about = service.about(path)
    claims = claims_at(path, about.leases)
    if options.json:
        print_json(all_as_json(options.namespace, claims, about, {}, []))
    elif about.created:
        print_all(options.namespace, claims, about, {}, [])
    else:
        hint = "; `lessor show` tells who holds this name" if claims.held else ""
        complain(command_of(options), f"semaphore {called(path)} was not created{hint}")
    return exit_codes.OK if about.created else exit_codes.FAILED


def _report(options: argparse.Namespace, what: str, *, changed: bool = True) -> int:
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        result = what if changed else "unchanged"
        print(f"{result}: semaphore {called(path_of(options))} in namespace {options.namespace!r}")
    return exit_codes.OK
