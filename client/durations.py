"""Validates durations against the service's limits, and converts them to its milliseconds."""

import datetime as dt

from ..core import limits
from ..core.durations import Duration as Duration  # noqa: PLC0414 - the client's modules import it from here
from ..core.durations import reject_duration, to_seconds
from ..core.errors import BadRequest
from ..core.wire.validation import format_seconds


def to_milliseconds(
    duration: Duration, name: str = "duration", low_ms: int = 0, high_ms: int = limits.TTL_MS_MAX
) -> int:
    """Convert a duration to milliseconds, raising BadRequest if it is invalid. `name` is used in error messages."""
    seconds: object = to_seconds(duration, name)
    if not isinstance(seconds, (int, float)) or isinstance(seconds, bool):
        raise reject_duration(name, type(duration).__name__)
    if not low_ms / 1000 <= seconds <= high_ms / 1000:
        raise BadRequest(
            f"{name} must be between {format_seconds(low_ms)} and {format_seconds(high_ms)}, got {duration!r:.80}"
        )
    return round(seconds * 1000)  # truncating would turn 2.3 s into 2299 ms


def ttl_to_milliseconds(ttl: Duration, name: str = "ttl") -> int:
    return to_milliseconds(ttl, name, limits.TTL_MS_MIN, limits.TTL_MS_MAX)


def mark_to_milliseconds(duration: Duration, name: str) -> int:
    return to_milliseconds(duration, name, limits.TTL_MS_MIN, limits.MARK_MS_MAX)


def validate_gap(gap: Duration) -> dt.timedelta:
    """Return a safety gap, or raise BadRequest. A negative gap would move the deadline in the unsafe direction."""
    if isinstance(gap, dt.timedelta) and gap >= dt.timedelta(0):
        return gap
    return dt.timedelta(milliseconds=to_milliseconds(gap, "the safety gap"))
