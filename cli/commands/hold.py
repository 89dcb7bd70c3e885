"""`lessor hold`: holds a lease until a signal ends it, and reports if the lease is lost."""

import argparse
import datetime as dt
from typing import Any, Final

from ...client.shared.lease import ends_by_max_hold
from ...client.sync.client import Lease
from .. import exit_codes
from ..names import PATHS, add_name
from ..options import add_json, command_of
from ..output import print_json_line
from ..parser import Commands, Parser
from .lock.acquire import names_of
from .lock.claim import add_claim, check_claim, release, work_under_lease
from .lock.messages import report
from .lock.signals import FORWARDED, Signals

SUMMARY = "Hold a lease on NAME until Ctrl-C or SIGTERM, then release it at once."
NOTES = """
Once the lease is granted, one line on stdout has its fencing token and its deadline. The lease is renewed in the
background, which extends the deadline. If the lease is lost, the command says why and ends with exit code 122.

With --json there is a JSON object on one line when the lease is granted, and one when it ends. `kind` is granted,
released or lost. If stdout cannot be written, the lease is released at once.

Use it to keep others out while you work by hand, or in a script that cannot run under `lessor lock`. `lessor lock` is
safer: it stops its command if the lease is lost. `lessor hold` cannot stop anything, and if a script starts it in the
background and is killed, it holds the lease on. --max-hold limits that.
"""
EXAMPLES = """
lessor hold deploy                                 nobody else deploys until Ctrl-C
lessor hold deploy --timeout 0 --max-hold 1h       fail at once if it is not free; hold it for an hour at most
lessor hold --path users/42 reports/may            two paths, and all paths below them
lessor hold workers --count 2                      take two units of a semaphore out of use
lessor hold nightly-report --json                  the token and the deadline for a program
"""

CHECK_INTERVAL_S: Final = 0.25
"""How often the lease is checked. A timer would not be enough: it stops while a machine sleeps, but the lease ends."""


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "hold",
        help="hold a lease until Ctrl-C",
        usage="lessor hold NAME... [options]",
        summary=SUMMARY,
        notes=NOTES + PATHS,
        examples=EXAMPLES,
        codes="0 2 74 120 121 122 128+N",
    )
    add_name(parser, "the name to hold; several are acquired together", several=True)
    add_claim(parser, max_hold="hold the lease for this time at most")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Hold the lease, and return the exit code."""
    check_claim(options)
    return work_under_lease(options, lambda lease, signals: _hold(lease, options, signals))


def _hold(lease: Lease, options: argparse.Namespace, signals: Signals) -> int:
    """Wait for a signal, and release the lease; or report that it is lost."""
    _print(lease, options, "granted", _granted(lease, options))
    while lease.held:
        received = signals.next(CHECK_INTERVAL_S)
        if received is None or received.number not in FORWARDED:
            continue
        if release(lease, command_of(options)):
            _print(lease, options, "released", f"released {names_of(options)}")
            return exit_codes.OK
        if lease.loss is None:
            return exit_codes.UNAVAILABLE  # `release` has said so
    report(command_of(options), f"the lease on {names_of(options)} is lost: {lease.why_lost}")
    if options.json:
        print_json_line(as_json(lease, "lost", options.ttl))
    return exit_codes.LEASE_LOST


def _granted(lease: Lease, options: argparse.Namespace) -> str:
    renewed = "" if ends_by_max_hold(lease) else ", extended by each renewal"
    deadline = f"{_deadline(lease).astimezone():%Y-%m-%d %H:%M:%S}{renewed}"
    return f"holding {names_of(options)} with token {lease.token}; deadline: {deadline}"


def _print(lease: Lease, options: argparse.Namespace, kind: str, text: str) -> None:
    """Print what happened to the lease, at once: a program may be waiting for it."""
    if options.json:
        print_json_line(as_json(lease, kind, options.ttl))
    else:
        print(text, flush=True)


def as_json(lease: Lease, kind: str, ttl: float) -> dict[str, Any]:
    """Return what happened to the lease as a JSON object."""
    return {
        "kind": kind,
        "namespace": lease.namespace,
        "name": lease.name,
        "path": list(lease.path),
        "others": [list(resource.path) for resource in lease.resources[1:]],
        "holder": lease.holder,
        "token": lease.token,
        "ttl": ttl,
        "expires_in": lease.remaining(),
        "deadline": _deadline(lease).isoformat(timespec="milliseconds") if lease.held else None,
        "why": lease.why_lost,
    }


def _deadline(lease: Lease) -> dt.datetime:
    return lease.expire_time_with_safety_gap(dt.timedelta())
