"""Finds and describes markers: the leases with which `lock --min-hold` and `singleton` record that a job started."""

from contextlib import suppress

from ..client.shared.recipes import cooldown_path
from ..client.sync.client import Client
from ..client.views import LeaseView
from ..core.errors import LessorError
from ..core.wire.resources import MARKER_SUFFIX, Mode, Resource
from .names import Path, quote_path
from .output import format_duration, printable


def is_marker(view: LeaseView) -> bool:
    """Return whether the lease looks like the marker of some job."""
    return view.detached and all(
        resource.path and resource.path[-1].endswith(MARKER_SUFFIX) for resource in view.resources
    )


def find_marker(client: Client, job: Path) -> LeaseView | None:
    """Return the job's marker if the job has started too recently to run again."""
    marker = Resource(cooldown_path(job), Mode.WRITE)
    return next((view for view in client.describe(marker.path) if not view.waiting and marker in view.resources), None)


def describe_marker(marker: LeaseView, job: Path) -> str:
    """Say who started the job, for how long runs are skipped, and how to allow one sooner."""
    return (
        f"{printable(marker.holder)} started it {format_duration(marker.held_for)} ago, so the lease "
        f"{quote_path(cooldown_path(job))} holds off further runs for {format_duration(marker.expires_in)} "
        f"(--min-hold); to allow one now, use: lessor break --token {marker.token} --reason rerun"
    )


def explain_skipped_runs(client: Client, job: Path) -> str:
    """Return a hint if `job` has a marker, and "" otherwise."""
    with suppress(LessorError):  # the path may be too long to have a marker, or the client may not be allowed to see it
        if marker := find_marker(client, job):
            return f"{quote_path(job)} is a job: {describe_marker(marker, job)}"
    return ""
