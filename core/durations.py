"""Parses durations, which users pass as seconds, as a timedelta or as text."""

import datetime as dt
import math
import re
from typing import Final

from .errors import BadRequest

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


def to_seconds(duration: Duration, name: str) -> float:
    """Convert text or a timedelta to seconds. Anything else is returned as it is, for the caller to check."""
    if isinstance(duration, dt.timedelta):
        return duration.total_seconds()
    if not isinstance(duration, str):
        return duration
    # Require a unit. Otherwise a string that is in the wrong place, such as an ID, could pass for seconds.
    if (seconds := parse_seconds(duration, require_unit=True)) is None:
        hint = "" if parse_seconds(duration) is None else ", which has no unit"
        raise reject_duration(name, f"str {duration!r:.80}{hint}")
    return seconds


def reject_duration(name: str, got: str) -> BadRequest:
    return BadRequest(f"{name} must be a number of seconds, a string like '1m30s' or a timedelta, got {got}")
