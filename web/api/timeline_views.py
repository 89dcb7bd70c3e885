"""JSON serializers for timelines and for the series behind the charts."""

from dataclasses import asdict
from typing import Any

from ...core.wire.inspection import Activity, Interval, Lane, LeaderChange, Timeline
from ...core.wire.reasons import format_cause
from .views import mode_fields, name_fields


def serialize_timeline(timeline: Timeline) -> dict[str, Any]:
    markers = [
        *map(_serialize_loss, reversed(timeline.losses)),
        *map(_serialize_leader_change, timeline.leader_changes),
    ]
    return {
        **asdict(timeline.range),
        "more_lanes": timeline.more_lanes,
        "lanes": list(map(_serialize_lane, timeline.lanes)),
        "markers": sorted(markers, key=lambda marker: marker["time_ms"]),
    }


def _serialize_lane(lane: Lane) -> dict[str, Any]:
    return {
        **name_fields(lane.namespace, lane.path),
        "omitted": lane.omitted,
        "omitted_until_ms": lane.omitted_until_ms or None,
        "intervals": list(map(_serialize_interval, lane.intervals)),
    }


def _serialize_interval(interval: Interval) -> dict[str, Any]:
    return {
        "kind": "hold" if interval.is_hold else "wait",
        "claim": interval.claim,
        "token": interval.token or None,
        "session": interval.session or None,
        "holder": interval.holder,
        **mode_fields(interval.mode, interval.count),
        "start_ms": interval.start_ms,
        "end_ms": interval.end_ms if interval.outcome else None,
        "outcome": interval.outcome or None,
        "cause": interval.cause or interval.outcome or None,
        "why": _explain(interval),
    }


def _serialize_loss(interval: Interval) -> dict[str, Any]:
    return {
        "kind": interval.outcome,
        "time_ms": interval.end_ms,
        **name_fields(interval.namespace, interval.path),
        "holder": interval.holder,
        "token": interval.token,
        "cause": interval.cause or interval.outcome,
        "why": _explain(interval),
        "node": None,
    }


def _serialize_leader_change(change: LeaderChange) -> dict[str, Any]:
    absent = dict.fromkeys(("namespace", "name", "path", "holder", "token", "cause"))
    return {"kind": "leader_changed", "time_ms": change.time_ms, **absent, "why": "", "node": change.node}


def _explain(interval: Interval) -> str:
    """Return why an interval ended, or "" if its outcome says it all."""
    return format_cause("" if interval.cause == interval.outcome else interval.cause, interval.reason)


def serialize_activity(activity: Activity) -> dict[str, Any]:
    """Serialize the buckets as parallel arrays. A bucket that the history does not cover has only nulls."""
    time_range = activity.range
    step_ms = (time_range.end_ms - time_range.start_ms) / len(activity.buckets)
    series: dict[str, list[Any]] = {
        key: [] for key in ("time_ms", "grants_per_second", "wait_mean", "wait_max", "losses")
    }
    for index, bucket in enumerate(activity.buckets):
        start_ms = time_range.start_ms + index * step_ms
        covered_ms = min(start_ms + step_ms, time_range.now_ms + 1) - max(start_ms, time_range.history_start_ms)
        is_covered = covered_ms > 0 or bucket.grants > 0 or bucket.losses > 0
        series["time_ms"].append(round(start_ms))
        series["grants_per_second"].append(bucket.grants * 1000 / max(1, covered_ms) if is_covered else None)
        series["wait_mean"].append(bucket.waited_ms / bucket.grants / 1000 if bucket.grants else None)
        series["wait_max"].append(bucket.longest_wait_ms / 1000 if bucket.grants else None)
        series["losses"].append(bucket.losses if is_covered else None)
    return {**asdict(time_range), "step": step_ms / 1000, **series}
