"""The calendar of a quota: which period a moment belongs to, and when that period ends."""

import bisect
from typing import Final, NamedTuple
lazy import datetime as dt
lazy import zoneinfo

from ....core.value import frozen
from ....core.wire.quota_periods import DAY_MS, name_period
from ...durations import Duration, to_milliseconds
from ...errors import BadRequest
from .periods import PERIOD_MS_MIN, find_period

_MONTH_S_MAX: Final = 33 * DAY_MS // 1000


class QuotaPeriod(NamedTuple):
    segment: str  # which follows the quota's name
    end_ms: int  # on the wall clock


@frozen
class Calendar:
    """Periods of `length_ms` or, if that is 0, months. Days and months begin at midnight in `zone`."""

    length_ms: int
    zone: dt.tzinfo

    def find_period(self, wall_ms: int) -> QuotaPeriod:
        if 0 < self.length_ms < DAY_MS:
            period = find_period(self.length_ms, wall_ms)
            return QuotaPeriod(name_period(self.length_ms, period.format_start()), period.end_ms)
        # Search for the end, because that midnight may not exist, and some zones can only convert from UTC.
        seconds = range(wall_ms // 1000, wall_ms // 1000 + _MONTH_S_MAX)
        first_day = self._find_first_day(seconds[0])
        end_s = seconds[bisect.bisect_right(seconds, first_day, key=self._find_first_day)]
        label = first_day.isoformat() if self.length_ms else first_day.isoformat().removesuffix("-01")
        return QuotaPeriod(name_period(self.length_ms, label), 1000 * end_s)

    def _find_first_day(self, second: int) -> dt.date:
        day = dt.datetime.fromtimestamp(second, self.zone).date()
        return day if self.length_ms else day.replace(day=1)


def parse_calendar(every: Duration, tz: str | dt.tzinfo | None) -> Calendar:
    try:
        length_ms = 0 if every == "month" else to_milliseconds(every, "every", PERIOD_MS_MIN, DAY_MS)
    except BadRequest:
        raise BadRequest(
            f'every must be "month", "1d", or a duration from 0.1 seconds to a day, got {every!r}; for a window of '
            "any other length, use `per`"
        ) from None
    if tz is not None and 0 < length_ms < DAY_MS:
        raise BadRequest('tz applies only to every="1d" and every="month"; shorter periods are aligned to UTC')
    if isinstance(tz, str):
        try:
            tz = zoneinfo.ZoneInfo(tz)
        except KeyError, ValueError, OSError:
            raise BadRequest(f"unknown time zone {tz!r}; if the name is right, install the package tzdata") from None
    if not isinstance(tz, dt.tzinfo | None):
        raise BadRequest(f'tz must be a name such as "Europe/Paris", or a tzinfo, got {tz!r}')
    return Calendar(length_ms, tz or dt.UTC)
