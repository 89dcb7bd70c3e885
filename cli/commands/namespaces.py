"""`lessor namespaces` and `lessor namespace …`: the namespaces, their settings, and how much is in them."""

import argparse
from dataclasses import asdict
from typing import Any

from ...client.errors import NamespaceInUse
from ...client.operations import Namespace
from .. import exit_codes
from ..lists import print_list
from ..options import add_endpoints, add_group, add_json, add_request_timeout, client, command_of, duration, whole
from ..output import complain, confirmed, counted, print_json, short
from ..parser import Commands, Parser

SUMMARY = "List all namespaces that were created or are in use: their settings, and how much is in them."
NOTES = """
A namespace exists while it is used. One that was created also has settings, and stays until it is dropped. With
`lessor serve --strict-namespaces` only namespaces that were created can be used. A dash means that there is no limit.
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
CREATE_SUMMARY = "Create a namespace with its own settings. A setting that is 0 or not given has no effect."
CREATE_EXAMPLES = """
lessor namespace create reports
lessor namespace create reports --ttl-max 1h --lock-delay 5s --claims-max 10000
"""
ALTER_SUMMARY = "Change the given settings; 0 removes a setting. Leases that are held keep their deadlines."
ALTER_EXAMPLES = """
lessor namespace alter reports --ttl-max 10m
lessor namespace alter reports --lock-delay 0
"""
DESCRIBE_SUMMARY = "Show the settings of a namespace, and how much is in it."
DESCRIBE_EXAMPLES = """
lessor namespace describe reports
lessor namespace describe reports --json | jq .claims
"""
DROP_SUMMARY = "Drop a namespace, created or not. If it is in use, --force is needed: all in it ends or is erased."
DROP_EXAMPLES = """
lessor namespace drop reports
lessor namespace drop reports --force --yes            even if it is in use
"""

HEADER = "NAMESPACE CREATED CLAIMS SESSIONS DEFAULT-TTL TTL-MAX SESSION-GRACE LOCK-DELAY CLAIMS-MAX".split()
NUMBERS = "CLAIMS SESSIONS DEFAULT-TTL TTL-MAX SESSION-GRACE LOCK-DELAY CLAIMS-MAX".split()
SETTINGS = {
    "default_ttl": "the ttl of leases without one; otherwise they last as long as their session",
    "ttl_max": "the longest allowed ttl",
    "session_grace": "how much longer a session lasts after a change of leader",
    "lock_delay": "how long a name stays closed after its lease expired or was broken",
}
CODES = "0 1 2 74 121 128+N"


def register(commands: "Commands[Parser]") -> None:
    """Add the commands to the command line."""
    parser = commands.add_parser(
        "namespaces", help="list namespaces", summary=SUMMARY, notes=NOTES, examples=EXAMPLES, codes=CODES
    )
    _finish(parser, run_list)
    group = add_group(
        commands, "namespace", "create, alter, describe or drop a namespace", GROUP_SUMMARY, GROUP_EXAMPLES
    )

    parser = _add(group, "create", "create a namespace", CREATE_SUMMARY, CREATE_EXAMPLES)
    _add_settings(parser)
    _finish(parser, run_create)

    parser = _add(group, "alter", "change its settings", ALTER_SUMMARY, ALTER_EXAMPLES)
    _add_settings(parser)
    _finish(parser, run_alter)

    parser = _add(group, "describe", "show its settings", DESCRIBE_SUMMARY, DESCRIBE_EXAMPLES)
    _finish(parser, run_describe)

    parser = _add(group, "drop", "remove a namespace", DROP_SUMMARY, DROP_EXAMPLES)
    parser.switch("--force", help="drop it even if it is in use")
    parser.switch("--yes", help="with --force: do not ask for a confirmation")
    _finish(parser, run_drop)


def _add(group: "Commands[Parser]", name: str, help: str, summary: str, examples: str) -> Parser:  # noqa: A002
    parser = group.add_parser(
        name,
        help=help,
        usage=f"lessor namespace {name} NAME [options]",
        summary=summary,
        examples=examples,
        codes=CODES,
    )
    parser.name("the name of the namespace")
    return parser


def _add_settings(parser: Parser) -> None:
    for name, text in SETTINGS.items():
        parser.option(f"--{name.replace('_', '-')}", metavar="TIME", read=duration, help=text)
    parser.option("--claims-max", metavar="N", read=whole, help="the highest number of claims, held or waiting")


def _finish(parser: Parser, run: Any) -> None:
    """Add the shared options, without --namespace."""
    add_endpoints(parser)
    add_request_timeout(parser, 10.0)
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def _settings(options: argparse.Namespace) -> dict[str, Any]:
    return {name: getattr(options, name) for name in (*SETTINGS, "claims_max") if getattr(options, name) is not None}


def run_list(options: argparse.Namespace) -> int:
    """List the namespaces."""
    with client(options) as service:
        found = service.namespaces()
    return print_list(
        options,
        "namespaces",
        map(asdict, found),
        HEADER,
        map(_row, found),
        numbers=NUMBERS,
        nothing="no namespace was created or is in use",
    )


def _row(namespace: Namespace) -> list[Any]:
    times = [getattr(namespace, name) for name in SETTINGS]
    return [
        namespace.name,
        "yes" if namespace.created else "no",
        namespace.claims,
        namespace.sessions,
        *[short(seconds) if seconds else "-" for seconds in times],
        namespace.claims_max or "-",
    ]


def run_create(options: argparse.Namespace) -> int:
    """Create a namespace."""
    with client(options) as service:
        service.create_namespace(options.name, **_settings(options))
        return _report(options, "created", service.describe_namespace(options.name))


def run_alter(options: argparse.Namespace) -> int:
    """Change the settings of a namespace."""
    settings = _settings(options)
    if not settings:
        options.parser.error("missing a setting to change, as in: lessor namespace alter NAME --ttl-max 1h")
    with client(options) as service:
        changed = service.alter_namespace(options.name, **settings)
        return _report(options, "altered" if changed else "unchanged", service.describe_namespace(options.name))


def run_describe(options: argparse.Namespace) -> int:
    """Show the settings of a namespace."""
    with client(options) as service:
        namespace = service.describe_namespace(options.name)
    if namespace.created or namespace.claims or namespace.sessions:
        return _report(options, "created" if namespace.created else "in use, not created", namespace)
    if options.json:
        print_json(asdict(namespace))
    else:
        complain(command_of(options), f"namespace {options.name!r} was not created and is not in use")
    return exit_codes.FAILED


def run_drop(options: argparse.Namespace) -> int:
    """Drop a namespace."""
    command = command_of(options)
    with client(options) as service:
        if options.force:
            found = service.describe_namespace(options.name)
            used = f"{counted(found.claims, 'claim')} and {counted(found.sessions, 'session')}"
            lost = "All of them end. Its registers, semaphores and pins are erased"
            question = f"Namespace {options.name!r} has {used}. {lost}. Drop it?"
            if not confirmed(command, question, yes=options.yes):
                return exit_codes.FAILED
        try:
            service.drop_namespace(options.name, force=options.force)
        except NamespaceInUse as error:
            complain(command, f"{error}; `lessor ls --namespace {options.name}` lists the leases, --force ends them")
            return exit_codes.FAILED
    if options.json:
        print_json({"name": options.name, "dropped": True})
    else:
        print(f"dropped: namespace {options.name!r}")
    return exit_codes.OK


def _report(options: argparse.Namespace, what: str, namespace: Namespace) -> int:
    if options.json:
        print_json(asdict(namespace))
        return exit_codes.OK
    print(f"{'namespace:':16}{namespace.name} ({what})")
    print(f"{'contains:':16}{counted(namespace.claims, 'claim')}, {counted(namespace.sessions, 'session')}")
    for name in SETTINGS:
        seconds = getattr(namespace, name)
        print(f"{name.replace('_', '-') + ':':16}{short(seconds) if seconds else 'none'}")
    print(f"{'claims-max:':16}{namespace.claims_max or 'none'}")
    return exit_codes.OK
