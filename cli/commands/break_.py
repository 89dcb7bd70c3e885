"""`lessor break`: lets an operator revoke a lease, with a reason that is passed on to its holder."""

import argparse
import sys
from typing import Any

from ...client.errors import NotHeldError, Unavailable
from ...client.sync.client import Client
from ...client.views import LeaseView
from .. import exit_codes
from ..claims import claims_at, format_mode, resource_at
from ..markers import explain_skipped_runs
from ..name_hints import connect_for_name
from ..names import PATH_HELP, add_name_argument, get_path, quote_path
from ..options import get_command_name, non_empty_str, positive_int, setup_client_command
from ..output import confirm, format_duration, pluralize, print_error, print_json, printable
from ..parser import Commands, Parser

SUMMARY = "Revoke a lease that its holder has not released. The next waiter gets it once any lock delay has passed."
NOTES = """
The command prompts for confirmation. Pass --yes to skip the prompt or to run without a terminal. The reason is sent to
the holder and appears in `lessor watch` and `lessor show`.

WARNING: an unreachable holder keeps working until its own deadline, even though the next holder has already started.
Only break a lease if its holder is dead, or if the resource it writes to rejects stale fencing tokens.

The current lease is revoked by its token, so a client that acquires the name in the meantime is not affected.
"""
EXAMPLES = """
lessor break nightly-report --reason "host h7 is gone, ticket 42"
lessor break --token 41 --reason "stuck since 2 am" --yes
"""


def register(commands: "Commands[Parser]") -> None:
    parser = commands.add_parser(
        "break",
        help="revoke another client's lease",
        usage="lessor break (NAME | --token N) --reason TEXT [options]",
        summary=SUMMARY,
        notes=NOTES + PATH_HELP,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="no lease was broken: none matched, several matched, or the prompt was declined",
    )
    add_name_argument(parser, "the name to free; it must have exactly one holder", required=False)
    parser.option("--token", metavar="N", parse=positive_int, help="the lease's token, as printed by `lessor show`")
    parser.option(
        "--reason", metavar="TEXT", parse=non_empty_str, required=True, help="the reason to send to the holder"
    )
    parser.switch("--yes", help="do not prompt for confirmation")
    setup_client_command(parser, run)


def run(options: argparse.Namespace) -> int:
    if (options.name is None) == (options.token is None):
        options.parser.error("specify either NAME or --token")
    with connect_for_name(options) as client:
        try:
            lease = _find_lease(client, options)
        except Unavailable as error:
            error.indefinite = False  # only reads have been sent so far
            raise
        if lease is None or not confirm(get_command_name(options), _format_prompt(lease), yes=options.yes):
            return exit_codes.FAILED
        try:
            client.break_lease(lease.token, options.reason)
        except NotHeldError:
            print_error("break", f"the {_describe(lease)} has already ended")
            return exit_codes.FAILED
        if not options.json:
            print(f"broken: {_describe(lease)}")
            if lease.namespace == options.namespace:
                _print_successor(client, lease)
    if options.json:
        print_json(_to_json(lease, options.reason))
    return exit_codes.OK


def _to_json(lease: LeaseView, reason: str) -> dict[str, Any]:
    return {
        "name": lease.name,
        "path": list(lease.path),
        "namespace": lease.namespace,
        "holder": lease.holder,
        "token": lease.token,
        "reason": reason,
    }


def _find_lease(client: Client, options: argparse.Namespace) -> LeaseView | None:
    """Return the lease to break. If there is not exactly one match, print an error and return None."""
    if options.token is not None:
        lease = client.validate(options.token)
        if lease is None:
            print_error("break", f"no lease with token {options.token} is held: it has ended or never existed")
        return lease
    path = get_path(options)
    claims = claims_at(path, client.describe(path))
    if len(claims.holders) == 1:
        return claims.holders[0]
    target = f"{quote_path(path)} in namespace {options.namespace!r}"
    if not claims.held:
        print_error("break", f"nobody holds {target}")
        if hint := explain_skipped_runs(client, path):
            print_error("break", hint)
        return None
    if claims.holders:
        print_error("break", f"{target} has {len(claims.holders)} holders; select one with --token:")
    else:
        print_error("break", f"nobody holds {target} itself; select an overlapping lease with --token:")
    for view in claims.holders or claims.overlapping:
        resource = resource_at(view, path)
        suffix = "" if resource.path == path else f" on {quote_path(resource.path)}"
        held_for = format_duration(view.held_for)
        description = f"{printable(view.holder)}, {format_mode(resource)}{suffix}, held for {held_for}"
        print(f"  --token {view.token:<8} {description}", file=sys.stderr)
    return None


def _print_successor(client: Client, lease: LeaseView) -> None:
    info = client.about(lease.path)
    claims = claims_at(lease.path, info.leases)
    if info.closed_for:
        print(f"the name stays blocked for {format_duration(info.closed_for)} (lock delay)")
    for view in claims.holders:
        print(f"now held by {printable(view.holder)}, token {view.token}")
    if claims.waiting:
        print(f"{pluralize(len(claims.waiting), 'client')} waiting")
    if hint := explain_skipped_runs(client, lease.path):
        print(hint)


def _format_prompt(lease: LeaseView) -> str:
    times = f"has been held for {format_duration(lease.held_for)} and expires in {format_duration(lease.expires_in)}"
    return f"The {_describe(lease)} {times}.\nAn unreachable holder keeps working until then. Break the lease?"


def _describe(lease: LeaseView) -> str:
    return (
        f"lease on {quote_path(lease.path)} in namespace {lease.namespace!r} "
        f"({printable(lease.holder)}, token {lease.token})"
    )
