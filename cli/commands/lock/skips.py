"""Explains the runs that `--every` and `--min-hold` skip."""

import argparse

from ....client.ops.blocks import is_marker
from ....client.shared.marks.periods import Period
from ....client.shared.marks.schedule import cooldown_path
from ....client.sync.lease_client import LeaseClient
from ....client.sync.recipes.markers import (
    find_start,
    release_overdue_marker,
)
from ....core.wire.resources import Resource
from ...blocks import find_blocks
from ...claims import claims_at
from ...markers import describe_marker, describe_period_run
from .request import Request


def list_marks(request: Request, period: Period | None) -> list[Resource]:
    """Return the names on which an earlier run of the job has left its marks, if there was one."""
    jobs = dict.fromkeys(resource.path for resource in request.resources)
    markers = [Resource(cooldown_path(job)) for job in jobs if request.schedule.min_hold_ms]
    return markers + [Resource(period.to_path(job)) for job in jobs if period]


def describe_recent_start(
    client: LeaseClient, request: Request, period: Period | None, options: argparse.Namespace
) -> str:
    """Describe the run that has started too recently for the job to run again. Return "" if there is none."""
    for job in (resource.path for resource in request.resources):
        if period and (mark := find_start(client, period.to_path(job))):
            return describe_period_run(mark, options)
        if request.schedule.min_hold_ms:
            release_overdue_marker(client, cooldown_path(job))  # it is not the reason, and no run has come to clear it
            if marker := find_start(client, cooldown_path(job)):
                return describe_marker(client, marker, job, options)
    return ""


def is_routine_skip(client: LeaseClient, request: Request, marks: list[Resource]) -> bool:
    """Return whether `--quiet` may hide this skipped run.

    With a schedule, the cause must be another run of the same job, since otherwise no host has run it. Without one, it
    can be anything but a marker, which as a lease blocks its parent paths even though nothing is running.
    A restore is never routine.
    """
    paths = [resource.path for resource in (*request.resources, *marks)]
    if any(block.is_from_restore for path in paths for block in find_blocks(client, path)):
        return False
    if not marks:
        return not any(is_marker(view) for resource in request.resources for view in client.describe(resource.path))
    # Check in the order of acquisition. A run that releases its lease in the meantime has left its marker by then.
    for resource in (*request.resources, *marks):
        path_state = client.about(resource.path)
        # `closed_for` is the remaining lock delay: the time a path stays blocked after its lease expires or is revoked.
        if claims_at(resource.path, path_state.leases).holders or path_state.closed_for:
            return True
    return False
