"""The periods of a job with `every`: which one a call belongs to, and the name and duration of its mark.

Each period has a mark of its own, so a wrong clock or an outage affects only the period that it names.
"""

import datetime as dt
import re
from typing import Final

from ....core import limits
from ....core.value import frozen
from ...runtime.process import register_fork_hook

_UNITS_MS: Final = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_SEGMENT: Final = re.compile(r"every-(\d+(?:d|h|m|s|ms))@([\d-]{10}T[\d:.]{8,12}Z)", re.ASCII)

PERIOD_MS_MIN: Final = limits.TTL_MS_MIN
PERIOD_MS_MAX: Final = limits.MARK_MS_MAX - _UNITS_MS["d"]
"""The longest period, which leaves room for `SKEW_MS_MAX` in its mark."""

SKEW_MS_MAX: Final = 300_000
"""How long a mark outlasts its period, for hosts whose clocks are behind, unless the period is shorter. With more, a
host whose clock is far ahead would still occupy a period when the others reach it."""

LATE_MS_MAX: Final = 1000
"""How long after its period a run may still start, unless a tenth of the period is shorter. With none, a scheduler
that fires in the last moment of each period would never get its requests through in time."""

EARLY_MS_MAX: Final = 5000
"""How long a call may wait for the next period, unless a tenth of the period is shorter. It covers a worker whose clock
is behind that of its scheduler, and it occupies that worker meanwhile."""

SUCCESS_DATA: Final = b"succeeded"
"""The data of a mark that was set when its run succeeded. It changes only how the mark is described."""

early_calls: Final[dict[object, object]] = {}
"""The one call in this process that waits for each job's next period, whichever client, API or decorator it uses."""

register_fork_hook(early_calls.clear)


@frozen
class Period:
    """A span of the wall clock, in milliseconds since the Unix epoch."""

    start_ms: int
    length_ms: int

    @property
    def end_ms(self) -> int:
        return self.start_ms + self.length_ms

    def to_path(self, job: tuple[str, ...]) -> tuple[str, ...]:
        """Return the name of the mark. All releases must spell it alike, or they would not exclude each other.

        >>> find_period(60_000, 90_000).to_path(("report",))
        ('report', 'every-1m@1970-01-01T00:01:00Z')
        """
        lengths = [f"{self.length_ms // size}{unit}" for unit, size in _UNITS_MS.items() if not self.length_ms % size]
        return (*job, f"every-{lengths[0]}@{self.format_start()}")

    def format_start(self) -> str:
        start = _EPOCH + dt.timedelta(milliseconds=self.start_ms)
        fraction = f".{self.start_ms % 1000:03}" if self.length_ms % 1000 else ""
        return f"{start:%Y-%m-%dT%H:%M:%S}{fraction}Z"

    def mark_ms(self, wall_ms: int) -> int:
        """Return the duration of a mark that is set at this time."""
        return self._remaining_ms(wall_ms) + min(self.length_ms, SKEW_MS_MAX)

    def is_over(self, wall_ms: int) -> bool:
        """Return whether it is too late to start this period's run."""
        return wall_ms >= self.end_ms + min(self.length_ms // 10, LATE_MS_MAX)

    def find_early_wait_ms(self, called_ms: int, now_ms: int, run_age_ms: int | None) -> int | None:
        """Return how long a call that finds this period used must wait for the next, or None if it is a duplicate.

        Without `run_age_ms`, even a recent run does not make it a duplicate.
        """
        elapsed_ms = max(0, now_ms - called_ms)  # a stall must not turn a duplicate into an early call
        is_near_end = self.end_ms - called_ms <= min(self.length_ms // 10, EARLY_MS_MAX)
        is_run_old = run_age_ms is None or 2 * (run_age_ms - elapsed_ms) > self.length_ms
        return max(0, self.end_ms - called_ms - elapsed_ms) if is_near_end and is_run_old else None

    def limit_wait(self, timeout: float | None, wall_ms: int) -> float:
        """Shorten a timeout in seconds, because there is nothing to wait for once the period is over."""
        longest = (self._remaining_ms(wall_ms) + LATE_MS_MAX) / 1000
        return longest if timeout is None else min(timeout, longest)

    def _remaining_ms(self, wall_ms: int) -> int:
        return min(max(0, self.end_ms - wall_ms), self.length_ms)  # the clock may have been set since the call


def find_period(length_ms: int, wall_ms: int) -> Period:
    return Period(wall_ms - wall_ms % length_ms, length_ms)


def describe_use(mark_data: bytes) -> str:
    """Return the verb for what a run had done when it used up its period."""
    return "completed" if mark_data == SUCCESS_DATA else "started"


def describe_period(path: tuple[str, ...]) -> str:
    """Say which period a mark stands for, or return "" if its name is not that of a period."""
    match = _SEGMENT.fullmatch(path[-1]) if len(path) > 1 else None
    return f"the period of {match[1]} from {match[2]}" if match else ""
