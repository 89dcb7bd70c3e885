"""`--min-hold`: starts a job at most once per interval, however many hosts try to.

As in the `singleton` recipe, a run acquires the job's lease first and then a marker: a second lease that is never
renewed or released. Both must use this order, or each could get one of the two leases and neither would run the job.
"""

import argparse
from itertools import product

from ....client.shared.recipes import cooldown_path
from ....client.sync.client import Client
from ....client.views import LeaseView
from ....core import limits
from ....core.wire.resources import Mode, Resource
from ....core.wire.validation import check_path
from ...claims import overlaps
from ...names import quote_path
from ...output import format_duration, printable


def resolve_markers(options: argparse.Namespace) -> None:
    """Validate `--min-hold`, set `options.markers` to the markers of all names, and default to not waiting."""
    parser, min_hold = options.parser, options.min_hold
    if not min_hold:
        return
    shortest, longest = limits.TTL_MS_MIN / 1000, limits.TTL_MS_MAX / 1000
    if not shortest <= min_hold <= longest:
        bounds = f"{format_duration(shortest)} and {format_duration(longest)}"
        parser.error(f"--min-hold must be 0 or between {bounds}, got {format_duration(min_hold)}")
    options.timeout = options.timeout or 0
    if options.timeout >= min_hold:
        # If another run starts during the wait, its marker must still be there when the wait ends.
        parser.error(
            f"--timeout must be shorter than --min-hold ({format_duration(min_hold)}), or a run that waits could "
            f"repeat the job; got {format_duration(options.timeout)}"
        )
    paths = [resource.path for resource in options.resources]
    if () in paths:
        parser.error("--min-hold cannot be used with the path /; give the job a name")
    markers = list(dict.fromkeys(map(cooldown_path, paths)))
    for marker, path in product(markers, paths):
        check_path(marker)
        if overlaps(marker, path):
            parser.error(f"--min-hold cannot be used: its marker {quote_path(marker)} overlaps {quote_path(path)}")
    options.markers = [Resource(marker, Mode.WRITE) for marker in markers]


def mark_start(client: Client, options: argparse.Namespace) -> bool:
    """Record that the job is starting. Return False if another run has started too recently."""
    if not options.markers:
        return True
    # A detached lease ends only when its TTL expires, so it outlives the command, this process and this host.
    return client.try_acquire(options.markers, options.min_hold, detached=True, auto_renew=False) is not None


def find_recent_start(client: Client, options: argparse.Namespace) -> LeaseView | None:
    """Return the marker of a run that has started too recently for the job to run again."""
    for marker in options.markers:
        for view in client.describe(marker.path):
            if not view.waiting and marker in view.resources:
                return view
    return None


def describe_start(marker: LeaseView) -> str:
    started = f"{printable(marker.holder)} started it {format_duration(marker.held_for)} ago"
    return f"{started}, and it cannot run again for {format_duration(marker.expires_in)} (--min-hold)"
