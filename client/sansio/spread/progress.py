"""Finds the shards whose handlers have reported no progress for longer than `overdue_after`."""

from dataclasses import dataclass
from typing import Final

from ...states import LeaseState
from .formats import Key
from .host import Run
from .problems import REPEAT_MS, Problems

OVERDUE: Final = (
    "the handler has not called `shard.lease.progress()` within `overdue_after`; it keeps its shard, so see where it "
    "is stuck, for example with `py-spy dump`"
)


@dataclass(slots=True)
class _Watch:
    run: Run  # the first under its lease, which also has the progress of the later ones
    resumed_ms: int = 0  # when its lease last came out of jeopardy
    stuck_since_ms: int | None = None


class ProgressWatch:
    """Only reports. A thread cannot be ended from outside, and a shard must not move while its handler runs."""

    def __init__(self, overdue_ms: int, problems: Problems) -> None:
        self._overdue_ms = overdue_ms
        self._problems = problems
        self._count_at_ms = 0  # from when on the overdue shards are only counted
        self._watches: dict[Key, _Watch] = {}

    @property
    def is_active(self) -> bool:
        return bool(self._watches)

    def on_start(self, run: Run) -> None:
        if self._overdue_ms:
            watch = self._watches.get(run.key)
            if watch is None or watch.run.lease is not run.lease:
                self._watches[run.key] = _Watch(run)

    def on_resumed(self, key: Key, now_ms: int) -> None:
        """Give a shard its full time again, because an outage has stopped its handler."""
        if (watch := self._watches.get(key)) is not None:
            watch.resumed_ms = now_ms

    def forget(self, key: Key) -> None:
        self._watches.pop(key, None)

    def find_overdue(self, now_ms: int) -> dict[Key, tuple[Run, int]]:
        """Return the overdue shards, each with the time of its last progress, and log what has changed.

        A shard stays overdue if its lease is lost, because a handler that hangs still keeps it from running.
        """
        overdue, has_recovered = {}, False
        for key, watch in self._watches.items():
            lease = watch.run.lease
            if watch.stuck_since_ms not in (None, lease.progress_at_ms):
                watch.stuck_since_ms, has_recovered = None, True
            is_late = now_ms - max(lease.progress_at_ms, watch.resumed_ms) > self._overdue_ms
            if watch.stuck_since_ms is None and is_late and lease.state is LeaseState.HELD:
                watch.stuck_since_ms = lease.progress_at_ms
                self._problems.add("overdue", OVERDUE, watch.run.item.path)
                self._count_at_ms = now_ms + REPEAT_MS
            if watch.stuck_since_ms is not None:
                overdue[key] = watch.run, watch.stuck_since_ms
        if overdue and now_ms >= self._count_at_ms:
            self._problems.add("still overdue", f"handlers that are still making no progress: {len(overdue)}")
        elif has_recovered and not overdue:
            self._problems.add("progress", "every handler is making progress again")
        return overdue
