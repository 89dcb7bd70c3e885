"""`lessor hold`: holds a lease until a signal arrives or the lease is lost."""

import argparse
import datetime as dt
from typing import Any

from ...client.shared.lease import ends_by_max_hold
from ...client.shared.marks.schedule import parse_schedule
from ...client.sync.lease import Lease
from .. import exit_codes
from ..names import PATH_HELP, add_name_argument
from ..options import add_json, get_command_name
from ..output import print_json_line
from ..parser import Commands, Parser
from .lock.acquire import Acquisition
from .lock.claim import CHECK_INTERVAL_S, acquire_and_run, add_claim_options, release
from .lock.messages import report
from .lock.request import join_names, parse_request
from .lock.signals import FORWARDED

SUMMARY = "Hold a lease on NAME until Ctrl-C or SIGTERM, then release it immediately."
NOTES = """
Once the lease is granted, its fencing token and deadline are printed on one line. The lease is renewed in the
background, which extends the deadline. If the lease is lost, the command prints the reason and exits with code 122.

With --json, one line of JSON is printed when the lease is granted and another when it ends; `kind` is granted, released
or lost. If stdout is not writable, the lease is released immediately.

Use this command to lock others out during manual work, or in a script that cannot run under `lessor lock`.
`lessor lock` is safer, because it stops its command if the lease is lost. `lessor hold` cannot stop anything, and it
keeps the lease if the script that started it in the background is killed. Use --max-hold to guard against that.
"""
EXAMPLES = """
lessor hold deploy                                 block other deploys until Ctrl-C
lessor hold deploy --timeout 0 --max-hold 1h       fail if the lease is taken; hold it for at most an hour
lessor hold --path users/42 reports/may            hold two paths and everything below them
lessor hold workers --count 2                      take two units of a semaphore out of service
lessor hold nightly-report --json                  print the token and the deadline as JSON
"""


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "hold",
        help="hold a lease until Ctrl-C",
        usage="lessor hold NAME... [options]",
        summary=SUMMARY,
        notes=NOTES + PATH_HELP,
        examples=EXAMPLES,
        codes="0 2 74 120 121 122 128+N",
    )
    add_name_argument(parser, "the name to hold; multiple names are acquired atomically", multiple=True)
    add_claim_options(parser, max_hold_help="the maximum time to hold the lease")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    return acquire_and_run(options, parse_request(options, parse_schedule(options.timeout)), _hold)


def _hold(lease: Lease, acquisition: Acquisition) -> int:
    """Hold the lease until a signal arrives, then release it. If the lease is lost first, report that."""
    options, signals = acquisition.options, acquisition.signals
    _print_event(lease, options, "granted", _format_grant(lease))
    while lease.held:
        received = signals.next(CHECK_INTERVAL_S)
        if received is None or received.number not in FORWARDED:
            continue
        is_answered = release(lease, options)
        if lease.loss is not None:
            break
        if not is_answered:
            return exit_codes.UNAVAILABLE
        _print_event(lease, options, "released", f"released {join_names(lease.resources)}")
        return exit_codes.OK
    report(get_command_name(options), f"the lease on {join_names(lease.resources)} was lost: {lease.why_lost}")
    if options.json:
        print_json_line(_to_json(lease, "lost", options.ttl))
    return exit_codes.LEASE_LOST


def _format_grant(lease: Lease) -> str:
    suffix = "" if ends_by_max_hold(lease) else ", extended by each renewal"
    deadline = f"{_deadline(lease).astimezone():%Y-%m-%d %H:%M:%S}{suffix}"
    return f"holding {join_names(lease.resources)} with token {lease.token}; deadline: {deadline}"


def _print_event(lease: Lease, options: argparse.Namespace, kind: str, text: str) -> None:
    """Print a lease event and flush, since a script may be waiting for it."""
    if options.json:
        print_json_line(_to_json(lease, kind, options.ttl))
    else:
        print(text, flush=True)


def _to_json(lease: Lease, kind: str, ttl: float) -> dict[str, Any]:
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
