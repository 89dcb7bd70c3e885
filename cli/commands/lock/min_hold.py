"""`--min-hold`: starts a job at most once per interval, however many hosts try to.

A run acquires the job's lease first and then a marker: a second lease, on NAME.started (see `cooldown_path`), that
records the start. The marker is never renewed, and blocks further runs until the interval has passed.

The Python client's `singleton` recipe uses the same two leases. It must acquire them in the same order, or it and this
command could each get one of the two, and neither would run the job.
"""

import argparse
from contextlib import suppress
from itertools import product

from ....client.errors import NotAllowed
from ....client.ops.blocks import is_marker
from ....client.shared.recipes import cooldown_path
from ....client.sync.client import Client
from ....client.sync.recipes.markers import make_marker_data, release_overdue_marker
from ....core import limits
from ....core.text import format_shell_name
from ....core.wire.resources import Mode, Resource, overlaps
from ....core.wire.validation import check_path
from ...blocks import find_blocks
from ...claims import claims_at
from ...markers import describe_marker, find_marker
from ...output import format_duration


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
            overlap = f"{format_shell_name(marker)} overlaps {format_shell_name(path)}"
            parser.error(f"--min-hold cannot be used: its marker {overlap}")
    options.markers = [Resource(marker, Mode.WRITE) for marker in markers]


def release_overdue_markers(client: Client, options: argparse.Namespace) -> None:
    """Release the markers that have outlasted their interval because of an outage."""
    for marker in options.markers:
        with suppress(NotAllowed):  # the claims that follow report this
            release_overdue_marker(client, marker.path)


def mark_start(client: Client, options: argparse.Namespace) -> bool:
    """Record that the job is starting. Return False if another run has started too recently."""
    if not options.markers:
        return True
    # A detached lease ends only when its TTL expires, so it outlives the command, this process and this host.
    data = make_marker_data()
    return client.try_acquire(options.markers, options.min_hold, data=data, detached=True, auto_renew=False) is not None


def describe_recent_start(client: Client, options: argparse.Namespace) -> str:
    """Describe the run that has started too recently for the job to run again. Return "" if there is none."""
    for resource in options.resources if options.markers else ():
        if marker := find_marker(client, resource.path):
            return describe_marker(client, marker, resource.path, options)
    return ""


def is_routine_skip(client: Client, options: argparse.Namespace) -> bool:
    """Return whether `--quiet` may hide this skipped run.

    With `--min-hold`, the cause must be another run of the same job, since otherwise no host has run it. Without it,
    the cause can be anything but a marker, which blocks its parent paths even though nothing is running.
    A restore is never routine.
    """
    paths = [resource.path for resource in (*options.resources, *options.markers)]
    if any(block.is_from_restore for path in paths for block in find_blocks(client, path)):
        return False
    if not options.markers:
        return not any(is_marker(view) for resource in options.resources for view in client.describe(resource.path))
    # Check in the order of acquisition. A run that releases its lease in the meantime has left its marker by then.
    for resource in (*options.resources, *options.markers):
        path_state = client.about(resource.path)
        # `closed_for` is the remaining lock delay: the time a path stays blocked after its lease expires or is revoked.
        if claims_at(resource.path, path_state.leases).holders or path_state.closed_for:
            return True
    return False
