"""`lessor register`: read and write fenced registers, which anyone can read but only a lease holder can write."""

import argparse
import sys

from ...client.errors import NotHeldError, VersionConflict
from ...client.ops.serialization import data_fields, location_fields
from ...core.text import format_shell_name
from .. import exit_codes
from ..connection import connect_client
from ..name_hints import connect_for_name
from ..names import PATH_HELP, add_name_argument, format_path, get_path, list_readings, path_fields
from ..options import (
    add_all_namespaces,
    add_group,
    describe_scope,
    get_command_name,
    non_empty_str,
    non_negative_int,
    positive_int,
    recommend,
    recommend_here,
    setup_client_command,
)
from ..output import confirm, pluralize, print_error, print_json, print_list
from ..parser import Commands, Parser
from ..removals import report_removal

SUMMARY = "Read and write registers: small values stored under a name and protected by fencing tokens."
EXAMPLES = """
lessor register get nightly-report
lessor lock nightly-report -- sh -c 'lessor register put nightly-report done --token "$LESSOR_LOCK_TOKEN"'
"""
LS_SUMMARY = "List registers with the version and fencing token of their last write."
LS_EXAMPLES = """
lessor register ls
lessor register ls --all --json | jq '.registers | length'
"""
GET_SUMMARY = "Print a register's raw value. Exits with 1 if the register does not exist."
GET_EXAMPLES = """
lessor register get nightly-report
lessor register get nightly-report --json | jq .version
"""
PUT_SUMMARY = "Write a register under the fencing token of a lease on NAME. Each write increases the version."
PUT_NOTES = """
Pass `-` as VALUE to read it from stdin.

The write fails if the token's lease is no longer held or the register's version does not match --version.
"""
PUT_EXAMPLES = """
lessor register put nightly-report "2024-05-01" --token 41
lessor register put nightly-report - --token 41 --version 3 < state.json
"""
ERASE_SUMMARY = "Delete a register under the fencing token of a lease on NAME, or without a lease if --force is set."
ERASE_NOTES = """
The command fails if it finds no register to erase.

--force requires the `manage` right and works even when the cluster is at its storage limit. With --below, registers
are erased in batches of a few hundred; if the command is interrupted, run it again.
"""
ERASE_EXAMPLES = """
lessor register erase nightly-report --token 41
lessor register erase nightly-report --force
lessor register erase --path jobs --below --force --yes
"""
NAME_HELP = "the name of the register"
CODES = "0 1 2 74 121 128+N"
HEADER = "NAMESPACE NAME VERSION TOKEN".split()


def register(commands: Commands[Parser]) -> None:
    group = add_group(commands, "register", "read and write fenced registers", SUMMARY, EXAMPLES)
    parser = group.add_parser("ls", help="list registers", summary=LS_SUMMARY, examples=LS_EXAMPLES, codes=CODES)
    add_all_namespaces(parser)
    parser.option(
        "--search",
        metavar="TEXT",
        parse=non_empty_str,
        help="only names that contain this text, ignoring case",
    )
    setup_client_command(parser, run_ls)

    parser = _add_subcommand(group, "get", "NAME", "read a register", GET_SUMMARY, "", GET_EXAMPLES)
    add_name_argument(parser, NAME_HELP)
    setup_client_command(parser, run_get)

    arguments = "NAME VALUE --token N"
    parser = _add_subcommand(group, "put", arguments, "write a register", PUT_SUMMARY, PUT_NOTES, PUT_EXAMPLES)
    add_name_argument(parser, NAME_HELP, ("VALUE", "the new value"))
    _add_preconditions(parser, token_required=True)
    setup_client_command(parser, run_put)

    arguments = "NAME (--token N | --force)"
    parser = _add_subcommand(group, "erase", arguments, "delete a register", ERASE_SUMMARY, ERASE_NOTES, ERASE_EXAMPLES)
    add_name_argument(parser, NAME_HELP)
    _add_preconditions(parser, token_required=False)
    parser.switch("--force", refuses_env=True, help="erase without a lease, even if another client holds one")
    parser.switch("--below", refuses_env=True, help="with --force: also erase all registers below NAME")
    parser.switch("--yes", refuses_env=True, help="with --below: do not prompt for confirmation")
    setup_client_command(parser, run_erase)


def _add_subcommand(
    group: Commands[Parser], name: str, arguments: str, help_: str, summary: str, notes: str, examples: str
) -> Parser:
    usage = f"lessor register {name} {arguments} [options]"
    return group.add_parser(
        name, help=help_, usage=usage, summary=summary, notes=notes + PATH_HELP, examples=examples, codes=CODES
    )


def _add_preconditions(parser: Parser, *, token_required: bool) -> None:
    parser.option(
        "--token",
        refuses_env=True,
        parse=positive_int,
        required=token_required,
        help="the fencing token of a lease on NAME",
    )
    parser.option(
        "--version",
        parse=non_negative_int,
        default_text="any",
        help="the expected current version; 0 if the register must not exist",
    )


def run_ls(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        entries = client.registers(all_namespaces=options.all)
    texts = [text.lower() for text in list_readings(options.search or "")]
    entries = [one for one in entries if any(text in one.name.lower() for text in texts)]
    objects = [
        {**location_fields(entry.namespace, entry.path), "version": entry.version, "token": entry.token}
        for entry in entries
    ]
    rows = [[entry.namespace, format_path(entry.path), entry.version, entry.token] for entry in entries]
    empty_message = f"no {'matching ' if options.search else ''}registers {describe_scope(options)}"
    return print_list(
        options, "registers", objects, HEADER, rows, numeric_columns=HEADER[2:], empty_message=empty_message
    )


def run_get(options: argparse.Namespace) -> int:
    path = get_path(options)
    with connect_for_name(options) as client:
        entry = client.read_register(path)
    if options.json:
        data = data_fields(entry.data if entry else None)
        print_json({**path_fields(options), "version": entry.version or None, "token": entry.token or None, **data})
    elif entry:
        sys.stdout.flush()
        sys.stdout.buffer.write(entry.data)
        sys.stdout.buffer.flush()
    else:
        print_error(get_command_name(options), f"{_describe(options)} not found")
    return exit_codes.OK if entry else exit_codes.FAILED


def run_put(options: argparse.Namespace) -> int:
    path = get_path(options)
    data = sys.stdin.buffer.read() if options.value == "-" else options.value.encode(errors="surrogateescape")
    try:
        with connect_for_name(options) as client:
            entry = client.write_register(path, data, options.token, version=options.version)
    except (NotHeldError, VersionConflict) as error:
        return _report_rejection(options, error)
    if options.json:
        print_json({**path_fields(options), "version": entry.version, "token": entry.token})
    else:
        print(f"written: {_describe(options)} is now at version {entry.version}")
    return exit_codes.OK


def run_erase(options: argparse.Namespace) -> int:
    if options.force and options.token is None:
        return _purge(options)
    if options.below:
        options.parser.error("--below requires --force and cannot be used with --token")
    if options.token is None:
        options.parser.error("missing --token N, or --force to erase without a lease")
    path = get_path(options)
    try:
        with connect_for_name(options) as client:
            changed = client.erase_register(path, options.token, version=options.version)
    except (NotHeldError, VersionConflict) as error:
        return _report_rejection(options, error)
    success = f"{'erased' if changed else 'not found'}: {_describe(options)}"
    problem = "" if changed else _explain_absence(options, _describe(options))
    return report_removal(options, {**path_fields(options), "changed": changed}, success, problem)


def _purge(options: argparse.Namespace) -> int:
    path = get_path(options)
    scope = f"{format_shell_name(path)}{' and below' if options.below else ''} in namespace {options.namespace!r}"
    if options.below and not confirm(get_command_name(options), f"Erase all registers at {scope}?", yes=options.yes):
        return exit_codes.FAILED
    try:
        with connect_for_name(options) as client:
            count = client.purge_registers(path, below=options.below, version=options.version)
    except VersionConflict as error:
        return _report_rejection(options, error)
    fields = {**path_fields(options), "changed": count > 0, "erased": count}
    problem = "" if count else _explain_absence(options, f"register at {scope}")
    return report_removal(options, fields, f"erased: {pluralize(count, 'register')} at {scope}", problem)


def _explain_absence(options: argparse.Namespace, target: str) -> str:
    """Return the error for finding no register, or "" if `--version 0` says that none was expected."""
    if options.version == 0:
        return ""
    listing = recommend(options, "register ls", namespace=options.namespace)
    return f"nothing was erased: there is no {target}; `{listing}` lists the registers"


def _describe(options: argparse.Namespace) -> str:
    return f"register {format_shell_name(get_path(options))} in namespace {options.namespace!r}"


def _report_rejection(options: argparse.Namespace, error: NotHeldError | VersionConflict) -> int:
    if isinstance(error, VersionConflict):
        actual = f"is at version {error.version}" if error.version else "does not exist"
        reason = f"register {format_shell_name(get_path(options))} {actual}, expected version {options.version}"
        hint = f"read it again with `{recommend_here(options, 'register get', get_path(options))}`"
    else:
        reason = f"the lease with token {options.token} has ended or never existed"
        hint = f"run `{recommend_here(options, 'show', get_path(options))}` to see the current holder"
    print_error(get_command_name(options), f"nothing was written: {reason}; {hint}")
    return exit_codes.FAILED
