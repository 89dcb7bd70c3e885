"""Mutants of the rule that lets an early call of a scheduled job wait for the next period."""

from typing import Any, Final

from lessor.client.shared.marks.periods import Period

from ..marks.checkers import OncePerPeriod
from ..marks.jobs import EarlyCalls
from .marks import Around, _wraps

JOBS: Final = {"scheduled": 1, "think_ms": 1000, "duration_ms": 4000}


@_wraps(Period, "find_early_wait_ms", "an early call is skipped", EarlyCalls, **JOBS)
def _early_call_dropped(*_: Any) -> None:
    return None


@_wraps(Period, "find_early_wait_ms", "a duplicate of a recent run takes the next period", EarlyCalls, **JOBS)
def _duplicate_takes_next(find: Around, self: Period, called_ms: int, now_ms: int, _age_ms: int) -> int | None:
    return find(self, called_ms, now_ms, self.length_ms)


@_wraps(Period, "find_early_wait_ms", "a call waits for a period that is far off", EarlyCalls, **JOBS)
def _distant_period_taken(find: Around, self: Period, called_ms: int, now_ms: int, age_ms: int) -> int | None:
    return find(self, max(called_ms, self.end_ms - 1), now_ms, age_ms) and self.end_ms - now_ms


@_wraps(Period, "find_early_wait_ms", "a delay turns a duplicate into an early call", EarlyCalls, **JOBS)
def _delay_ages_run(find: Around, self: Period, called_ms: int, now_ms: int, age_ms: int) -> int | None:
    return find(self, called_ms, now_ms, age_ms + now_ms - called_ms)


@_wraps(Period, "find_early_wait_ms", "an early call runs before its period", EarlyCalls, **JOBS)
def _early_call_runs_at_once(find: Around, *args: Any) -> int | None:
    return None if find(*args) is None else 0


@_wraps(Period, "mark_ms", "an early call's mark ends with that of the previous period", OncePerPeriod, **JOBS)
def _early_mark_too_short(mark_ms: Around, self: Period, wall_ms: int) -> int:
    return mark_ms(self, self.end_ms if wall_ms == self.start_ms else wall_ms)
