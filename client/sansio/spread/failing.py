"""Decides which of a replica's handlers keep failing, and what it publishes about them."""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from ..extensions.alarm import Alarm
from ..protocol import Protocol
from .formats import Failures, Key, Paths
from .host import Failure, Run
from .report_size import shorten

FAILURES_MIN: Final = 3
"""How many failures in a row make a handler a failing one."""

RECOVERY_MS: Final = 30_000
"""How long a run must last for the earlier failures to be forgotten."""

REPORT_MS: Final = 5_000
"""The minimum interval between two reports. Each one is a write, and wakes the planner."""


@dataclass(slots=True)
class _Streak:
    """One shard's failures in a row."""

    shard: tuple[str, ...]
    since_ms: int  # on the lease clock
    count: int = 0
    error: str = ""
    heard_ms: int | None = None  # the lease clock in the last response before the latest failure
    started_ms: int | None = None  # when the current run began, if there is one


class FailingHandlers:
    """Each event takes constant time. Only a report looks at all failing shards, and only they need a timer.

    Attributes:
        report: what to publish. `on_change` is called when it has changed.
    """

    def __init__(
        self, protocol: Protocol, paths: Paths, *, warn: Callable[[str], None], on_change: Callable[[], None]
    ) -> None:
        self.report = Failures()
        self._protocol = protocol
        self._paths = paths
        self._warn = warn
        self._on_change = on_change
        self._alarm = Alarm(protocol, self._step)
        self._streaks: dict[Key, _Streak] = {}
        self._failing: dict[Key, _Streak] = {}
        self._recovers_at_ms: OrderedDict[Key, int] = OrderedDict()  # the failing ones that are running, earliest first
        self._is_outdated = False
        self._next_report_ms = 0

    def on_start(self, key: Key) -> None:
        if (streak := self._streaks.get(key)) is not None:
            streak.started_ms = self._protocol.now_ms
            if key in self._failing:
                self._recovers_at_ms[key] = at_ms = streak.started_ms + RECOVERY_MS
                self._alarm.set(at_ms)

    def on_end(self, run: Run, failure: Failure | None) -> None:
        """A short run that was told to stop proves nothing, so it neither extends a streak nor ends it."""
        self._recovers_at_ms.pop(run.key, None)
        if (streak := self._streaks.get(run.key)) is not None:
            started_ms, streak.started_ms = streak.started_ms, None
            if started_ms is not None and self._protocol.now_ms - started_ms >= RECOVERY_MS:
                self._recover(run.key)
        if failure is not None:
            self._count(run, failure)

    def forget(self, key: Key) -> None:
        """Drop a shard's failures, as when it has left this replica."""
        self._streaks.pop(key, None)
        self._recovers_at_ms.pop(key, None)
        if self._failing.pop(key, None) is not None:
            self._report_soon()

    def _count(self, run: Run, failure: Failure) -> None:
        streak = self._streaks.setdefault(run.key, _Streak(run.item.path, self._estimate_clock_ms()))
        heard_ms = self._protocol.anchor.clock_ms
        if failure.is_outage and heard_ms == streak.heard_ms:
            return  # requests fail before the lease is in jeopardy, so one outage could otherwise count three times
        streak.count, streak.error, streak.heard_ms = streak.count + 1, failure.error, heard_ms
        if streak.count >= FAILURES_MIN:
            self._failing[run.key] = streak
            self._report_soon()

    def _recover(self, key: Key) -> None:
        if len(self._failing) == 1 and key in self._failing:
            self._warn("no handler is failing any more")
        self.forget(key)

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
        if (report := self._make_report()) != self.report:
            self.report = report
            self._on_change()

    def _make_report(self) -> Failures:
        if not self._failing:
            return Failures()
        oldest = min(self._failing.values(), key=attrgetter("since_ms"))
        # The lease clock stops in an outage, so an estimate that was made during one can be in the future.
        oldest.since_ms = min(oldest.since_ms, self._estimate_clock_ms())
        return shorten(Failures(len(self._failing), oldest.since_ms, oldest.error, oldest.shard), self._paths)

    def _estimate_clock_ms(self) -> int:
        """Return the lease clock now. The latest response can be as old as a third of the TTL."""
        anchor = self._protocol.anchor
        return anchor.clock_ms + max(0, self._protocol.now_ms - anchor.estimate_expiry_ms(anchor.clock_ms))
