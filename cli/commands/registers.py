"""`lessor register …`: fenced registers, which everybody can read and only the holder of a lease can write."""

import argparse
import sys
from collections.abc import Callable

from ...client.errors import NotHeldError, VersionConflict
from .. import exit_codes
from ..lists import print_list
from ..names import PATHS, add_name, called, path_fields, path_of, shown
from ..options import add_all, add_group, client, command_of, finish, positive, where, whole
from ..output import complain, confirmed, counted, data_fields, print_json
from ..parser import Commands, Parser

SUMMARY = "Read and write registers: small values that are stored with a name, and fenced by tokens."
EXAMPLES = """
lessor register get nightly-report
lessor lock nightly-report -- sh -c 'lessor register put nightly-report done --token "$LESSOR_LOCK_TOKEN"'
"""
LS_SUMMARY = "List the registers: the version of each, and the token under which it was written."
LS_EXAMPLES = """
lessor register ls
lessor register ls --all --json | jq '.registers | length'
"""
GET_SUMMARY = "Print the value of a register as it is. The exit code is 1 if there is no such register."
GET_EXAMPLES = """
lessor register get nightly-report
lessor register get nightly-report --json | jq .version
"""
PUT_SUMMARY = "Write a register under the token of a lease on its name. Each write increases its version."
PUT_NOTES = (
    """
VALUE is text. `-` reads the value from stdin.

Nothing is written if the lease of the token is no longer held, or if the register does not have the version that
--version names.
"""
    + PATHS
)
PUT_EXAMPLES = """
lessor register put nightly-report "day 5 done" --token 41
lessor register put nightly-report - --token 41 --version 3 < state.json
"""
ERASE_SUMMARY = "Remove a register under the token of a lease on its name, or with --force without a lease."
ERASE_NOTES = (
    """
--force takes the right to manage, and works even while the state is full. With --below the registers are erased some
hundreds at a time: if the command is interrupted, run it again.
"""
    + PATHS
)
ERASE_EXAMPLES = """
lessor register erase nightly-report --token 41
lessor register erase nightly-report --force
lessor register erase --path jobs --below --force --yes
"""
CODES = "0 1 2 74 121 128+N"
HEADER = "NAMESPACE NAME VERSION TOKEN".split()


def register(commands: "Commands[Parser]") -> None:
    """Add the commands to the command line."""
    group = add_group(commands, "register", "read and write fenced registers", SUMMARY, EXAMPLES)
    parser = group.add_parser("ls", help="list registers", summary=LS_SUMMARY, examples=LS_EXAMPLES, codes=CODES)
    add_all(parser)
    finish(parser, run_ls)
    _add(group, "get", "read a register", GET_SUMMARY, PATHS, GET_EXAMPLES, run_get)
    _add(group, "put", "write a register", PUT_SUMMARY, PUT_NOTES, PUT_EXAMPLES, run_put)
    _add(group, "erase", "remove a register", ERASE_SUMMARY, ERASE_NOTES, ERASE_EXAMPLES, run_erase)


def _add(
    group: "Commands[Parser]",
    name: str,
    help: str,  # noqa: A002 - argparse's own word
    summary: str,
    notes: str,
    examples: str,
    run: Callable[[argparse.Namespace], int],
) -> None:
    arguments = {"get": "NAME", "put": "NAME VALUE --token N", "erase": "NAME (--token N | --force)"}[name]
    usage = f"lessor register {name} {arguments} [options]"
    parser = group.add_parser(
        name, help=help, usage=usage, summary=summary, notes=notes, examples=examples, codes=CODES
    )
    add_name(parser, "the name of the register", *([("VALUE", "the new value")] if name == "put" else []))
    if name != "get":
        required = name == "put"
        parser.option("--token", metavar="N", read=positive, required=required, help="the token of a lease on the name")
        parser.option(
            "--version",
            metavar="N",
            read=whole,
            shown="any",
            help="the version that the register must have now; 0: it must not exist",
            variable="",
        )
    if name == "erase":
        parser.switch("--force", help="erase without a lease, even if somebody holds the name")
        parser.switch("--below", help="with --force: also erase all registers under the name")
        parser.switch("--yes", help="with --below: do not ask for a confirmation")
    finish(parser, run)


def run_ls(options: argparse.Namespace) -> int:
    """List the registers."""
    with client(options) as service:
        found = service.registers(all_namespaces=options.all)
    objects = [
        {"name": one.name, "path": list(one.path), "namespace": one.namespace}
        | {"version": one.version, "token": one.token}
        for one in found
    ]
    rows = [[one.namespace, shown(one.path), one.version, one.token] for one in found]
    nothing = f"there is no register {where(options)}"
    return print_list(options, "registers", objects, HEADER, rows, numbers=HEADER[2:], nothing=nothing)


def run_get(options: argparse.Namespace) -> int:
    """Read a register."""
    path = path_of(options)
    with client(options) as service:
        found = service.read_register(path)
    if options.json:
        data = data_fields(found.data if found else None)
        print_json({**path_fields(options), "version": found.version or None, "token": found.token or None, **data})
    elif found:
        sys.stdout.flush()
        sys.stdout.buffer.write(found.data)
        sys.stdout.buffer.flush()
    else:
        complain(command_of(options), f"{called(path)} has no register in namespace {options.namespace!r}")
    return exit_codes.OK if found else exit_codes.FAILED


def run_put(options: argparse.Namespace) -> int:
    """Write a register."""
    path = path_of(options)
    data = sys.stdin.buffer.read() if options.value == "-" else options.value.encode(errors="surrogateescape")
    try:
        with client(options) as service:
            written = service.write_register(path, data, options.token, version=options.version)
    except (NotHeldError, VersionConflict) as error:
        return _refused(options, error)
    if options.json:
        print_json({**path_fields(options), "version": written.version, "token": written.token})
    else:
        print(f"written: {called(path)} in namespace {options.namespace!r} has version {written.version}")
    return exit_codes.OK


def run_erase(options: argparse.Namespace) -> int:
    """Remove a register."""
    if options.force and options.token is None:
        return _purge(options)
    if options.below:
        options.parser.error("--below needs --force, and no --token")
    if options.token is None:
        options.parser.error("missing --token N, or --force to erase without a lease")
    path = path_of(options)
    try:
        with client(options) as service:
            changed = service.erase_register(path, options.token, version=options.version)
    except (NotHeldError, VersionConflict) as error:
        return _refused(options, error)
    if options.json:
        print_json({**path_fields(options), "changed": changed})
    else:
        what = "erased" if changed else "there was none"
        print(f"{what}: the register of {called(path)} in namespace {options.namespace!r}")
    return exit_codes.OK


def _purge(options: argparse.Namespace) -> int:
    path = path_of(options)
    place = f"{called(path)}{' and under it' if options.below else ''} in namespace {options.namespace!r}"
    if options.below and not confirmed(command_of(options), f"Erase all registers of {place}?", yes=options.yes):
        return exit_codes.FAILED
    try:
        with client(options) as service:
            count = service.purge_registers(path, below=options.below, version=options.version)
    except VersionConflict as error:
        return _refused(options, error)
    if options.json:
        print_json({**path_fields(options), "changed": count > 0, "erased": count})
    else:
        print(f"erased: {counted(count, 'register')} of {place}")
    return exit_codes.OK


def _refused(options: argparse.Namespace, error: NotHeldError | VersionConflict) -> int:
    if isinstance(error, VersionConflict):
        found = f"has version {error.version}" if error.version else "does not exist"
        why = f"the register of {called(path_of(options))} {found}, not {options.version}"
        complain(command_of(options), f"nothing was written: {why}; read it again with `lessor register get`")
    else:
        why = f"the lease of token {options.token} is not held: it has ended, or never existed"
        complain(command_of(options), f"nothing was written: {why}; `lessor show` tells who holds the name")
    return exit_codes.FAILED
