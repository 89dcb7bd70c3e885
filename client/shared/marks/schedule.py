"""The options of a scheduled job, and their one validation for `singleton` and `lessor lock`."""

from collections.abc import Callable, Sequence
from itertools import product
from typing import Final

from ....core import limits
from ....core.errors import BadRequest
from ....core.text import format_name
from ....core.value import frozen
from ....core.wire.resources import MARKER_SUFFIX, overlaps
from ....core.wire.validation import check_path
from ...durations import Duration, format_duration, to_milliseconds
from ...resources import Name, to_path
from .periods import PERIOD_MS_MAX, PERIOD_MS_MIN, find_period
lazy from ...sansio.work.job_record import TIME_MS_MAX, to_record_path

_ANY_MS: Final = 10**18
"""Leaves the upper limit of a time to a message that is easier to read."""

type Spell = Callable[[str], str]
"""Turns the name of an option in Python into that which its user has written."""


class _ImplicitTimeout(int):
    __slots__ = ()


IMPLICIT_TIMEOUT: Final[Duration] = _ImplicitTimeout(0)
"""The default `timeout` of a job. It equals 0, but `until_success` can tell it from an explicit 0."""


def cooldown_path(name: Name) -> tuple[str, ...]:
    """Return the path that is held to keep a job from restarting too soon.

    It is a sibling of the job's path, so it overlaps neither that path nor anything below it.
    """
    path = to_path(name)
    if not path:
        raise BadRequest("a job name must not be empty")
    return (*path[:-1], path[-1] + MARKER_SUFFIX)


@frozen
class Schedule:
    """When a job may start. A time of 0 milliseconds is not set, so with only a timeout, this is a plain lock.

    Attributes:
        timeout: how many seconds a call may wait. None waits forever, or until its period ends.
        waits_for_min_hold: a call's timeout also covers what is left of the last run's `min_hold`.
    """

    timeout: float | None
    every_ms: int = 0
    min_hold_ms: int = 0
    overdue_after_ms: int = 0
    until_success: bool = False
    waits_for_min_hold: bool = True

    def check_jobs(
        self, jobs: Sequence[tuple[str, ...]], spell: Spell = str, quote: Callable[[tuple[str, ...]], str] = format_name
    ) -> None:
        """Raise BadRequest unless the marks and the record of a job with these names fit."""
        times = {"every": self.every_ms, "min_hold": self.min_hold_ms, "overdue_after": self.overdue_after_ms}
        for option, time_ms in times.items():
            if time_ms and () in jobs:
                raise BadRequest(f"{spell(option)} cannot be used with the path /; give the job a name")
        for job in jobs if self.every_ms else ():
            check_path(find_period(self.every_ms, 0).to_path(job))
        for marker, job in product(map(cooldown_path, jobs), jobs) if self.min_hold_ms else ():
            check_path(marker)
            if overlaps(marker, job):
                overlap = f"{quote(marker)} overlaps {quote(job)}"
                raise BadRequest(f"{spell('min_hold')} cannot be used: its marker {overlap}")
        for job in jobs if self.overdue_after_ms else ():
            try:
                check_path(to_record_path(job))
            except BadRequest as error:
                problem = f"keeps a record below the name, which does not fit ({error})"
                raise BadRequest(f"{spell('overdue_after')} {problem}; use a shorter name") from None


def parse_schedule(
    timeout: Duration | None,
    every: Duration | None = None,
    min_hold: Duration = 0,
    overdue_after: Duration | None = None,
    *,
    until_success: bool = False,
    spell: Spell = str,
) -> Schedule:
    """Validate the options of a job, or raise BadRequest."""

    def parse(option: str, duration: Duration | None, low_ms: int, high_ms: int, also: str = "") -> int:
        if duration is None:
            return 0
        if not low_ms <= (time_ms := to_milliseconds(duration, spell(option), 0, _ANY_MS)) <= high_ms:
            low, high, got = [format_duration(each / 1000) for each in (low_ms, high_ms, time_ms)]
            raise BadRequest(f"{spell(option)} must be {also}between {low} and {high}, got {got}")
        return time_ms

    if until_success and every is None:
        raise BadRequest(
            f"{spell('until_success')} needs a period; set {spell('every')}, for example to 1d, or for work without a "
            "schedule, use lessor.once"
        )
    every_ms, min_hold_ms, overdue_after_ms = parse("every", every, PERIOD_MS_MIN, PERIOD_MS_MAX), 0, 0
    if to_milliseconds(min_hold, spell("min_hold"), 0, _ANY_MS):
        min_hold_ms = parse("min_hold", min_hold, limits.TTL_MS_MIN, limits.MARK_MS_MAX, "0 or ")
    if overdue_after is not None:
        overdue_after_ms = parse("overdue_after", overdue_after, limits.TTL_MS_MIN, TIME_MS_MAX)
    for option, interval_ms in (("every", every_ms), ("min_hold", min_hold_ms)):
        if 0 < overdue_after_ms <= interval_ms:
            interval, got = format_duration(interval_ms / 1000), format_duration(overdue_after_ms / 1000)
            raise BadRequest(
                f"{spell('overdue_after')} must be longer than {spell(option)} ({interval}), or the job would be "
                f"overdue between two runs; got {got}"
            )
    if timeout is not None:  # a period can be longer than one request may wait
        timeout = to_milliseconds(timeout, "timeout", 0, limits.TTL_MS_MAX if every_ms else limits.WAIT_MS_MAX) / 1000
    return Schedule(timeout, every_ms, min_hold_ms, overdue_after_ms, until_success)
