# Generated from client/aio/recipes/markers.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Job markers: the leases that keep a job from starting twice within its `min_hold`.

A marker expires by the lease clock, which stops during an outage, so it can outlast `min_hold` and block the next run.
That run then releases it. Wall clocks can be wrong, so there must have been an election since the grant, and two of
them must agree that the time has passed: those of the hosts that run the job, and that of the cluster.
"""

import re
import time

from ....core.wire.inspection import ReadTimeline, Scope
from ...sansio.search import ClusterTooOld
from ...views import LeaseView
from ..inspector import Inspector
from ..lease_client import LeaseClient


def make_marker_data() -> bytes:
    """Return the data for a new marker, which records this host's wall clock."""
    return b"started_ms=%d" % (time.time_ns() // 1_000_000)


def release_overdue_marker(client: LeaseClient, path: tuple[str, ...]) -> None:
    """Release the marker on `path` if it would have expired had the lease clock not stopped."""
    about = client.about(path)
    for view in () if about.pins else about.leases:
        stamp = re.fullmatch(rb"started_ms=(\d{1,18})", view.data)
        if stamp is None or view.waiting or not view.detached or path not in [each.path for each in view.resources]:
            continue
        duration_ms = 1000 * (view.held_for + view.expires_in)  # longer than the TTL if someone has extended it
        elapsed_ms = time.time_ns() // 1_000_000 - int(stamp[1])
        if elapsed_ms >= duration_ms and _read_age_ms(client, view, path, elapsed_ms) >= duration_ms:
            client.release(view.token)


def _read_age_ms(client: LeaseClient, marker: LeaseView, path: tuple[str, ...], window_ms: int) -> int:
    """Return the time since the marker's grant on the cluster's wall clock, or 0 if no outage can have affected it."""
    try:
        timeline = Inspector(client).timeline(ReadTimeline(Scope(client.namespace, path, window_ms), lanes=1))
    except ClusterTooOld:
        return 0
    holds = [each for lane in timeline.lanes for each in lane.intervals if each.is_hold and each.token == marker.token]
    if not holds or not any(change.time_ms >= holds[0].start_ms for change in timeline.leader_changes):
        return 0
    return timeline.range.now_ms - holds[0].start_ms
