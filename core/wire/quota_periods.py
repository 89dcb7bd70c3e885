"""How the periods of a quota are named, and how long their permits last. All releases must agree on both.

A *quota* is a rate limit that follows the calendar. The permits of each period have a name of their own, directly below
the quota's, so a wrong clock affects only the period that it names. A day or a month is named by its date instead of by
the moment at which it begins, so that a change of the time zone does not reopen it.
"""

import re
from typing import Final

DAY_MS: Final = 86_400_000

_SEGMENT: Final = re.compile(r"quota-(?:month|day|([1-9]\d{0,7})ms)@([\dTZ:.-]+)", re.ASCII)
_SLACK_MS: Final = 2 * 3_600_000
"""For clocks that are behind, and for the hour that daylight saving time adds."""


def name_period(length_ms: int, label: str) -> str:
    """Return the last segment of a period's name. A length of 0 stands for a month.

    >>> name_period(0, "2030-01"), name_period(DAY_MS, "2030-01-31"), name_period(60_000, "2030-01-31T12:00:00Z")
    ('quota-month@2030-01', 'quota-day@2030-01-31', 'quota-60000ms@2030-01-31T12:00:00Z')
    """
    return f"quota-{'day' if length_ms == DAY_MS else f'{length_ms}ms' if length_ms else 'month'}@{label}"


def find_margin_ms(path: tuple[str, ...]) -> int:
    """Return how long a period's permits outlast it, or 0 if this is not the name of a period.

    That is more than a whole period, so the permit of a host whose clock is ahead still counts to the end.
    """
    if len(path) < 2 or (match := _SEGMENT.fullmatch(path[-1])) is None:
        return 0
    length_ms = int(match[1]) if match[1] else DAY_MS if path[-1].startswith("quota-day") else 31 * DAY_MS
    return length_ms + min(length_ms, _SLACK_MS)
