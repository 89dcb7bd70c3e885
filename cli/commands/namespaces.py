"""`lessor namespaces` and `lessor namespace`: list and manage namespaces."""

import argparse
from dataclasses import asdict
from typing import Any

from ...client.errors import NamespaceInUse
from ...client.operations import Namespace
from .. import exit_codes
from ..connection import connect_client
from ..options import add_group, duration, get_command_name, non_negative_int, recommend, setup_cluster_command
from ..output import confirm, format_duration, pluralize, print_error, print_json, print_list
from ..parser import Commands, Parser

SUMMARY = "List all namespaces that were created or are in use, with their settings and usage."
NOTES = """
A namespace exists implicitly while it is in use. One that is created explicitly also has settings, and exists until it
is dropped. With `lessor serve --strict-namespaces`, only explicitly created namespaces can be used. A dash means no
limit.
"""
EXAMPLES = """
lessor namespaces
lessor namespaces --json | jq -r '.namespaces[] | select(.created) | .name'
"""
GROUP_SUMMARY = "Create, alter, describe or drop a namespace."
GROUP_EXAMPLES = """
lessor namespace create reports --default-ttl 30s --lock-delay 5s
lessor namespace describe reports
"""
CREATE_SUMMARY = "Create a namespace with its own settings. Settings that are omitted or 0 are disabled."
CREATE_EXAMPLES = """
lessor namespace create reports
lessor namespace create reports --ttl-max 1h --lock-delay 5s --claims-max 10000
"""
ALTER_SUMMARY = "Change a namespace's settings; 0 disables a setting. Existing leases keep their deadlines."
ALTER_EXAMPLES = """
lessor namespace alter reports --ttl-max 10m
lessor namespace alter reports --lock-delay 0
"""
DESCRIBE_SUMMARY = "Show a namespace's settings and usage."
DESCRIBE_EXAMPLES = """
lessor namespace describe reports
lessor namespace describe reports --json | jq .claims
"""
DROP_SUMMARY = "Drop a namespace, whether explicit or implicit. If it is in use, --force deletes everything in it."
DROP_EXAMPLES = """
lessor namespace drop reports
lessor namespace drop reports --force --yes            even if it is in use
"""

HEADER = "NAMESPACE CREATED CLAIMS SESSIONS DEFAULT-TTL TTL-MAX SESSION-GRACE LOCK-DELAY CLAIMS-MAX".split()
NUMERIC_COLUMNS = "CLAIMS SESSIONS DEFAULT-TTL TTL-MAX SESSION-GRACE LOCK-DELAY CLAIMS-MAX".split()
DURATION_SETTINGS = {
    "default_ttl": "the TTL for leases that do not set one; by default they last as long as their session",
    "ttl_max": "the maximum TTL",
    "session_grace": "extra time that sessions get after a leader change",
    "lock_delay": "how long a name stays unavailable after its lease expires or is broken",
}
CODES = "0 1 2 74 121 128+N"


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "namespaces", help="list namespaces", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes=CODES
    )
    setup_cluster_command(parser, run_list)
    group = add_group(
        commands, "namespace", "create, alter, describe or drop a namespace", GROUP_SUMMARY, GROUP_EXAMPLES
    )

    parser = _add_subcommand(group, "create", "create a namespace", CREATE_SUMMARY, CREATE_EXAMPLES)
    _add_settings(parser)
    setup_cluster_command(parser, run_create)

    parser = _add_subcommand(group, "alter", "change a namespace's settings", ALTER_SUMMARY, ALTER_EXAMPLES)
    _add_settings(parser)
    setup_cluster_command(parser, run_alter)

    parser = _add_subcommand(group, "describe", "show a namespace's settings", DESCRIBE_SUMMARY, DESCRIBE_EXAMPLES)
    setup_cluster_command(parser, run_describe)

    parser = _add_subcommand(group, "drop", "remove a namespace", DROP_SUMMARY, DROP_EXAMPLES)
    parser.switch("--force", refuses_env=True, help="drop it even if it is in use")
    parser.switch("--yes", refuses_env=True, help="with --force: do not prompt for confirmation")
    setup_cluster_command(parser, run_drop)


def _add_subcommand(group: Commands[Parser], name: str, help_: str, summary: str, examples: str) -> Parser:
    parser = group.add_parser(
        name,
        help=help_,
        usage=f"lessor namespace {name} NAME [options]",
        summary=summary,
        examples=examples,
        codes=CODES,
    )
    parser.positional("the name of the namespace")
    return parser


def _add_settings(parser: Parser) -> None:
    for name, text in DURATION_SETTINGS.items():
        parser.option(f"--{name.replace('_', '-')}", env=True, parse=duration, help=text)
    parser.option(
        "--claims-max",
        env=True,
        parse=non_negative_int,
        help="the maximum number of claims, held or waiting, and marks",
    )


def _collect_settings(options: argparse.Namespace) -> dict[str, Any]:
    names = (*DURATION_SETTINGS, "claims_max")
    return {name: getattr(options, name) for name in names if getattr(options, name) is not None}


def run_list(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        namespaces = client.namespaces()
    return print_list(
        options,
        "namespaces",
        map(asdict, namespaces),
        HEADER,
        map(_namespace_to_row, namespaces),
        numeric_columns=NUMERIC_COLUMNS,
        empty_message="no namespaces have been created or are in use",
    )


def _namespace_to_row(namespace: Namespace) -> list[Any]:
    durations = [getattr(namespace, name) for name in DURATION_SETTINGS]
    return [
        namespace.name,
        "yes" if namespace.created else "no",
        namespace.claims,
        namespace.sessions,
        *[format_duration(seconds) if seconds else "-" for seconds in durations],
        namespace.claims_max or "-",
    ]


def run_create(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        client.create_namespace(options.name, **_collect_settings(options))
        return _report(options, "created", client.describe_namespace(options.name))


def run_alter(options: argparse.Namespace) -> int:
    settings = _collect_settings(options)
    if not settings:
        options.parser.error("specify a setting to change, for example: lessor namespace alter NAME --ttl-max 1h")
    with connect_client(options) as client:
        changed = client.alter_namespace(options.name, **settings)
        return _report(options, "altered" if changed else "unchanged", client.describe_namespace(options.name))


def run_describe(options: argparse.Namespace) -> int:
    with connect_client(options) as client:
        namespace = client.describe_namespace(options.name)
    if namespace.created or namespace.claims or namespace.sessions:
        return _report(options, "created" if namespace.created else "implicit", namespace)
    if options.json:
        print_json(asdict(namespace))
    else:
        print_error(get_command_name(options), f"namespace {options.name!r} was not created and is not in use")
    return exit_codes.FAILED


def run_drop(options: argparse.Namespace) -> int:
    command = get_command_name(options)
    with connect_client(options) as client:
        if options.force:
            namespace = client.describe_namespace(options.name)
            usage = f"{pluralize(namespace.claims, 'claim')} and {pluralize(namespace.sessions, 'session')}"
            warning = "They will be terminated, and its registers, semaphores and pins will be deleted"
            prompt = f"Namespace {options.name!r} has {usage}. {warning}. Drop it?"
            if not confirm(command, prompt, yes=options.yes):
                return exit_codes.FAILED
        try:
            client.drop_namespace(options.name, force=options.force)
        except NamespaceInUse as error:
            listing = recommend(options, "ls", namespace=options.name)
            hint = f"list its leases with `{listing}`, or end them with --force"
            print_error(command, f"{error}; {hint}")
            return exit_codes.FAILED
    if options.json:
        print_json({"name": options.name, "dropped": True})
    else:
        print(f"dropped: namespace {options.name!r}")
    return exit_codes.OK


def _report(options: argparse.Namespace, label: str, namespace: Namespace) -> int:
    if options.json:
        print_json(asdict(namespace))
        return exit_codes.OK
    print(f"{'namespace:':16}{namespace.name} ({label})")
    print(f"{'contains:':16}{pluralize(namespace.claims, 'claim')}, {pluralize(namespace.sessions, 'session')}")
    for name in DURATION_SETTINGS:
        seconds = getattr(namespace, name)
        print(f"{name.replace('_', '-') + ':':16}{format_duration(seconds) if seconds else 'none'}")
    print(f"{'claims-max:':16}{namespace.claims_max or 'none'}")
    return exit_codes.OK
