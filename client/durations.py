"""Parsing, validation and conversion of durations, which users pass as seconds, as a timedelta or as text."""

import datetime as dt
import math
import re
from typing import Final

from ..core import limits
from ..core.errors import BadRequest
from ..core.wire.validation import format_seconds

Duration = float | dt.timedelta | str
"""A number of seconds, a timedelta, or a string with units, such as "250ms" or "1m30s"."""

_UNITS: Final = {"d|days?": 86400, "h|hrs?|hours?": 3600, "m|mins?|minutes?": 60, "s|secs?|seconds?": 1, "ms": 0.001}
"""The spellings of each unit and its length in seconds, in the order in which units must appear."""

_NUMBER: Final = r"\d+(?:\.\d+)?|\.\d+"
_WITH_UNITS: Final = "".join(rf"(?:({_NUMBER})\s*(?:{spellings})\s*)?" for spellings in _UNITS)


def parse_seconds(text: str, *, require_unit: bool = False) -> float | None:
    """Parse a duration and return it in seconds, or return None if it is invalid. A bare number means seconds.

    >>> [parse_seconds(text) for text in ("30", "250ms", "1m30s", "2 h 5 min", "1m30")]
    [30.0, 0.25, 90.0, 7500.0, None]
    """
    text = text.strip()
    if not require_unit and re.fullmatch(_NUMBER, text):
        text += "s"
    match = re.fullmatch(_WITH_UNITS, text)
    if not text or match is None:
        return None
    seconds = sum(float(number) * unit for number, unit in zip(match.groups("0"), _UNITS.values(), strict=True))
    return seconds if math.isfinite(seconds) else None


def to_milliseconds(
    duration: Duration, name: str = "duration", low_ms: int = 0, high_ms: int = limits.TTL_MS_MAX
) -> int:
    """Convert a duration to milliseconds, raising BadRequest if it is invalid. `name` is used in error messages."""
    seconds: object = duration
    if isinstance(duration, dt.timedelta):
        seconds = duration.total_seconds()
    elif isinstance(duration, str):
        # Require a unit. Otherwise `client.lock("users", "42")`, meant as a path, would lock "users" for 42 seconds.
        seconds = parse_seconds(duration, require_unit=True)
    if not isinstance(seconds, (int, float)) or isinstance(seconds, bool):
        got = f"str {duration!r:.80}" if isinstance(duration, str) else type(duration).__name__
        if isinstance(duration, str) and parse_seconds(duration, require_unit=False) is not None:
            got += ", which has no unit"
        raise BadRequest(f"{name} must be a number of seconds, a string like '1m30s' or a timedelta, got {got}")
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
