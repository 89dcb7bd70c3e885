"""Validation and conversion of durations, which users pass as seconds or as a timedelta."""

import datetime as dt

from ..core import limits
from ..core.errors import BadRequest
from ..core.wire.validation import format_seconds

Duration = float | dt.timedelta
"""A number of seconds, or a timedelta."""


def to_milliseconds(
    duration: Duration, name: str = "duration", low_ms: int = 0, high_ms: int = limits.TTL_MS_MAX
) -> int:
    """Convert a duration to milliseconds, raising BadRequest if it is invalid. `name` is used in error messages."""
    seconds: object = duration.total_seconds() if isinstance(duration, dt.timedelta) else duration
    if not isinstance(seconds, (int, float)) or isinstance(seconds, bool):
        raise BadRequest(f"{name} must be a number of seconds or a timedelta, got {type(duration).__name__}")
    if not low_ms / 1000 <= seconds <= high_ms / 1000:
        raise BadRequest(
            f"{name} must be between {format_seconds(low_ms)} and {format_seconds(high_ms)}, got {duration!r:.80}"
        )
    return round(seconds * 1000)  # truncating would turn 2.3 s into 2299 ms


def ttl_to_milliseconds(ttl: Duration) -> int:
    return to_milliseconds(ttl, "ttl", limits.TTL_MS_MIN, limits.TTL_MS_MAX)


def validate_gap(gap: object) -> dt.timedelta:
    """Return a safety gap, or raise BadRequest. A negative gap would move the deadline in the unsafe direction."""
    if not isinstance(gap, dt.timedelta) or gap < dt.timedelta(0):
        raise BadRequest(f"the safety gap must be a non-negative timedelta, got {gap!r:.80}")
    return gap
