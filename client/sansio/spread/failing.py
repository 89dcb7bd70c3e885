"""Decides whether a replica's handlers or its list's function keep failing, and what it publishes about that."""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from ..extensions.alarm import Alarm
from ..protocol import Protocol
from .formats import NO_PROGRESS, NO_RETURN, Failures, Key, Paths
from .host import Failure, Run
from .progress import ProgressWatch
from .report_size import shorten

FAILURES_MIN: Final = 3
"""How many failures in a row make a handler a failing one."""

RECOVERY_MS: Final = 30_000
"""How long a run must last for the earlier failures to be forgotten."""

HANG_MS: Final = 120_000
"""How long one call of the list's function may take. Unlike an exception, a single such call is reported."""

REPORT_MS: Final = 5_000
"""The minimum interval between two reports. Each one is a write, and wakes the planner."""


@dataclass(slots=True)
class _Streak:
    """The failures in a row of one shard's handler, or of the list's function, which has no shard."""

    shard: tuple[str, ...]
    since_ms: int  # on the lease clock
    count: int = 0
    error: str = ""
    heard_ms: int | None = None  # the lease clock in the last response before the latest failure
    started_ms: int | None = None  # when the current run began, if there is one


class FailingHandlers:
    """Each event takes constant time. Only a report looks at all failing shards, and only they need a timer.

    With `overdue_after`, there is a report every `REPORT_MS`, so that a call of `progress` need not set a timer.

    Attributes:
        report: what to publish. `on_change` is called when it has changed.
    """

    def __init__(
        self,
        protocol: Protocol,
        paths: Paths,
        progress: ProgressWatch,
        *,
        warn: Callable[[str], None],
        on_change: Callable[[], None],
    ) -> None:
        self.report = Failures()
        self._protocol = protocol
        self._paths = paths
        self._progress = progress
        self._warn = warn
        self._on_change = on_change
        self._alarm = Alarm(protocol, self._step)
        self._streaks: dict[Key, _Streak] = {}
        self._failing: dict[Key, _Streak] = {}
        self._recovers_at_ms: OrderedDict[Key, int] = OrderedDict()  # the failing ones that are running, earliest first
        self._overdue: dict[Key, _Streak] = {}
        self._list_streak: _Streak | None = None
        self._is_outdated = False
        self._next_report_ms = 0

    def on_start(self, run: Run) -> None:
        self._progress.on_start(run)
        if self._progress.is_active:
            self._report_soon()
        if (streak := self._streaks.get(run.key)) is not None:
            streak.started_ms = self._protocol.now_ms
            if run.key in self._failing:
                self._recovers_at_ms[run.key] = at_ms = streak.started_ms + RECOVERY_MS
                self._alarm.set(at_ms)

    def on_end(self, run: Run, failure: Failure | None) -> None:
        """A short run that was told to stop proves nothing, so it neither extends a streak nor ends it."""
        self._recovers_at_ms.pop(run.key, None)
        if (streak := self._streaks.get(run.key)) is not None:
            started_ms, streak.started_ms = streak.started_ms, None
            if started_ms is not None and self._protocol.now_ms - started_ms >= RECOVERY_MS:
                self._recover(run.key)
        if failure is not None:
            streak = self._streaks.setdefault(run.key, _Streak(run.item.path, self._estimate_clock_ms()))
            if self._count(streak, failure):
                self._failing[run.key] = streak

    def on_resumed(self, key: Key) -> None:
        """Note that a shard's lease is no longer in jeopardy."""
        self._progress.on_resumed(key, self._protocol.now_ms)

    def on_list_outcome(self, failure: Failure | None) -> None:
        """Note a failure of the list's function, or with None, that it has returned a valid list."""
        if failure is None:
            self._list_streak = None
            self._report_soon()
            return
        has_hung = failure.error == NO_RETURN
        since_ms = max(0, self._estimate_clock_ms() - (HANG_MS if has_hung else 0))
        streak = self._list_streak = self._list_streak or _Streak((), since_ms)
        if has_hung:
            streak.count += FAILURES_MIN
        self._count(streak, failure)

    def forget(self, key: Key) -> None:
        """Drop a shard's failures, as when it has left this replica."""
        self._progress.forget(key)
        self._end_streak(key)

    def _end_streak(self, key: Key) -> None:
        self._streaks.pop(key, None)
        self._recovers_at_ms.pop(key, None)
        if self._failing.pop(key, None) is not None:
            self._report_soon()

    def _count(self, streak: _Streak, failure: Failure) -> bool:
        """Add a failure to a streak, and return whether that is to be reported."""
        heard_ms = self._protocol.anchor.clock_ms
        if failure.is_outage and heard_ms == streak.heard_ms:
            return False  # requests fail before the lease is in jeopardy, so one outage could count three times
        streak.count, streak.error, streak.heard_ms = streak.count + 1, failure.error, heard_ms
        if streak.count >= FAILURES_MIN:
            self._report_soon()
        return streak.count >= FAILURES_MIN

    def _recover(self, key: Key) -> None:
        if len(self._failing) == 1 and key in self._failing and not self._overdue:
            self._warn("no handler is failing any more")
        self._end_streak(key)

    def _report_soon(self) -> None:
        self._is_outdated = True
        self._alarm.set(self._next_report_ms)

    def _step(self) -> None:
        now_ms = self._protocol.now_ms
        while self._recovers_at_ms:
            key, at_ms = next(iter(self._recovers_at_ms.items()))
            if now_ms < at_ms:
                self._alarm.set(at_ms)
                break
            self._recover(key)
        if not self._is_outdated:
            return
        if now_ms < self._next_report_ms:
            self._alarm.set(self._next_report_ms)
            return
        self._is_outdated, self._next_report_ms = False, now_ms + REPORT_MS
        self._update_overdue()
        if (report := self._make_report()) != self.report:
            self.report = report
            self._on_change()

    def _update_overdue(self) -> None:
        earlier, now_ms, clock_ms = self._overdue, self._protocol.now_ms, self._estimate_clock_ms()
        self._overdue = {}
        for key, (run, progress_ms) in self._progress.find_overdue(now_ms).items():
            new = _Streak(run.item.path, max(0, clock_ms - (now_ms - progress_ms)), error=NO_PROGRESS)
            self._overdue[key] = earlier.get(key, new)  # a new estimate each time would change the report
        if self._progress.is_active:
            self._report_soon()

    def _make_report(self) -> Failures:
        streaks = list((self._overdue | self._failing).values())  # an exception says more than a lack of progress
        if not streaks and self._list_streak is not None and self._list_streak.count >= FAILURES_MIN:
            streaks = [self._list_streak]
        if not streaks:
            return Failures()
        oldest = min(streaks, key=attrgetter("since_ms"))
        # The lease clock stops in an outage, so an estimate that was made during one can be in the future.
        oldest.since_ms = min(oldest.since_ms, self._estimate_clock_ms())
        return shorten(Failures(len(streaks), oldest.since_ms, oldest.error, oldest.shard), self._paths)

    def _estimate_clock_ms(self) -> int:
        """Return the lease clock now. The latest response can be as old as a third of the TTL."""
        anchor = self._protocol.anchor
        return anchor.clock_ms + max(0, self._protocol.now_ms - anchor.estimate_expiry_ms(anchor.clock_ms))
