"""`lessor break`: an operator ends a lease, and gives a reason that its holder receives."""

import argparse
import sys
from typing import Any

from ...client.errors import NotHeldError, Unavailable
from ...client.sync.client import Client
from ...client.views import LeaseView
from .. import exit_codes
from ..claims import claims_at, mode, resource_at
from ..names import PATHS, add_name, called, path_of
from ..options import client, command_of, finish, positive, word
from ..output import complain, confirmed, counted, print_json, printable, short
from ..parser import Commands, Parser

SUMMARY = (
    "End a lease that its holder does not release. The next in the queue gets it at once, or after the lock delay."
)
NOTES = (
    """
The command asks for a confirmation. Without a terminal, or to skip the question, add --yes. The holder receives the
reason, and `lessor watch` and `lessor show` print it.

WARNING: a holder that cannot be reached continues to work until its own deadline, while the next holder already works.
Break a lease only if its holder is dead, or if the resource that it writes to refuses old tokens.

The command ends the lease that is held now, by its token. If another client gets the name meanwhile, its lease stays.
"""
    + PATHS
)
EXAMPLES = """
lessor break nightly-report --reason "host h7 is gone, ticket 42"
lessor break --token 41 --reason "stuck since 2 am" --yes
"""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "break",
        help="end a lease of another client",
        usage="lessor break (NAME | --token N) --reason TEXT [options]",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="no lease was broken: there is none, there are several, or the answer was not yes",
    )
    add_name(parser, "the name that is held; it must have one holder", required=False)
    parser.option("--token", metavar="N", read=positive, help="the token of the lease; `lessor show` prints it")
    parser.option("--reason", metavar="TEXT", read=word, required=True, help="why you end it; the holder receives this")
    parser.switch("--yes", help="do not ask for a confirmation")
    finish(parser, run)


def run(options: argparse.Namespace) -> int:
    """Find the lease, ask for a confirmation, and break it."""
    if (options.name is None) == (options.token is None):
        options.parser.error("give either NAME or --token")
    with client(options) as service:
        try:
            lease = _find(service, options)
        except Unavailable as error:
            error.indefinite = False  # nothing was requested yet except information
            raise
        if lease is None or not confirmed(command_of(options), _question(lease), yes=options.yes):
            return exit_codes.FAILED
        try:
            service.break_lease(lease.token, options.reason)
        except NotHeldError:
            complain("break", f"{_description(lease)} has already ended")
            return exit_codes.FAILED
        if not options.json:
            print(f"broken: {_description(lease)}")
            if lease.namespace == options.namespace:
                _print_successor(service, lease)
    if options.json:
        print_json(as_json(lease, options.reason))
    return exit_codes.OK


def as_json(lease: LeaseView, reason: str) -> dict[str, Any]:
    """Return the broken lease as a JSON object."""
    return {
        "name": lease.name,
        "path": list(lease.path),
        "namespace": lease.namespace,
        "holder": lease.holder,
        "token": lease.token,
        "reason": reason,
    }


def _find(service: Client, options: argparse.Namespace) -> LeaseView | None:
    """Return the lease to break. If there is none, or several, print why and return None."""
    if options.token is not None:
        lease = service.validate(options.token)
        if lease is None:
            complain("break", f"the lease of token {options.token} is not held: it has ended, or never existed")
        return lease
    path = path_of(options)
    claims = claims_at(path, service.describe(path))
    if len(claims.holders) == 1:
        return claims.holders[0]
    place = f"{called(path)} in namespace {options.namespace!r}"
    if not claims.held:
        complain("break", f"nobody holds {place}")
        return None
    if claims.holders:
        complain("break", f"{place} has {len(claims.holders)} holders; choose one by its token:")
    else:
        complain("break", f"nobody holds {place} itself; choose an overlapping lease by its token:")
    for view in claims.holders or claims.overlapping:
        resource = resource_at(view, path)
        of = "" if resource.path == path else f" of {called(resource.path)}"
        description = f"{printable(view.holder)}, {mode(resource)}{of}, for {short(view.held_for)}"
        print(f"  --token {view.token:<8} {description}", file=sys.stderr)
    return None


def _print_successor(service: Client, lease: LeaseView) -> None:
    about = service.about(lease.path)
    claims = claims_at(lease.path, about.leases)
    if about.closed_for:
        print(f"the name stays closed for {short(about.closed_for)} (lock delay)")
    for view in claims.holders:
        print(f"now held by {printable(view.holder)}, token {view.token}")
    if claims.waiting:
        print(f"{counted(len(claims.waiting), 'client')} waiting")


def _question(lease: LeaseView) -> str:
    times = f"held for {short(lease.held_for)}, expires in {short(lease.expires_in)}"
    return f"{_description(lease)}: {times}.\nA holder that cannot be reached works on until then. Break the lease?"


def _description(lease: LeaseView) -> str:
    return f"token {lease.token} of {printable(lease.holder)} on {called(lease.path)} in namespace {lease.namespace!r}"
