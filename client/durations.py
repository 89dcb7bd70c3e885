"""Validates durations against the service's limits, converts them to its milliseconds, and formats them."""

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


def format_duration(seconds: float) -> str:
    """Format a duration compactly.

    >>> [format_duration(seconds) for seconds in (0.012, 4.2, 75, 3700, 200000)]
    ['12ms', '4.2s', '1m15s', '1h01m', '2d07h']
    """
    if seconds < 1:
        return f"{seconds * 1000:.0f}ms"
    if seconds < 60:
        return f"{seconds:.1f}s"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours:02}h"
    return f"{hours}h{minutes:02}m" if hours else f"{minutes}m{rest:02}s"
