"""The promises of the cookbook's recipes, as assertions on a log of what their workers did.

None of them asserts a speed. A stall can cost a worker its lock, and the cookbook promises nothing for such work, so
it is left out, but only if that worker's client reported the loss.
"""

import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Any

Note = dict[str, Any]

LOSS_REPORTED_WITHIN_S = 1.0
"""A worker that wakes from a stall continues its work and notices the loss in different threads."""


@dataclass(frozen=True)
class Run:
    """One execution of the work that a recipe guards. If it was cut short, it ends where it began."""

    id: str
    worker: int
    call: str | None
    key: object
    due: float
    began: float
    ended: float
    done: bool
    guarded: bool
    """False if the call carried on without the lock, if the lock was lost, or if that is not known yet."""


class Log:
    def __init__(self, notes: list[Note]) -> None:
        self.notes = notes
        self._ends = {note["run"]: note for note in self.of("ended")}
        self._answered = {note["call"]: note["at"] for note in self.of("returned", "failed", "killed") if note["call"]}
        self._losses = self.of("lost")
        self._unlocked = {note["call"] for note in self.of("unlocked")}
        self._dues: defaultdict[tuple[int, str | None], list[float]] = defaultdict(list)
        for note in self.of("due"):
            self._dues[note["worker"], note["call"]].append(note["due"])
        self.runs = [self._read_run(note) for note in self.of("began")]
        self.guarded = [run for run in self.runs if run.guarded]

    def of(self, *kinds: str, since: float = -math.inf) -> list[Note]:
        return [note for note in self.notes if note["what"] in kinds and note["at"] >= since]

    def _read_run(self, start: Note) -> Run:
        worker, call, began = start["worker"], start["call"], start["at"]
        end = self._ends.get(start["run"], {"at": began, "done": False})
        due = max((due for due in self._dues[worker, call] if call or due <= began), default=-math.inf)
        last = self._answered.get(call, math.inf) if call else end["at"]
        lost = any(
            note["worker"] == worker and began - LOSS_REPORTED_WITHIN_S <= note["at"] <= last + LOSS_REPORTED_WITHIN_S
            for note in self._losses
        )
        guarded = last < math.inf and not lost and call not in self._unlocked
        return Run(start["run"], worker, call, start["key"], due, began, end["at"], end["done"], guarded)


Promise = Callable[[Log], None]


def require(condition: object, message: str) -> None:
    if not condition:
        raise BrokenPromise(message)


class BrokenPromise(AssertionError):
    pass


def _at_most(limit: int, runs: Iterable[Run]) -> None:
    active: list[Run] = []
    for run in sorted(runs, key=lambda run: run.began):
        active = [*(other for other in active if other.ended > run.began), run]
        require(len(active) <= limit, f"more than {limit} at a time: {active}")


def never_overlaps(log: Log) -> None:
    """Runs with the same key take turns."""
    for key in {run.key for run in log.guarded}:
        _at_most(1, (run for run in log.guarded if run.key == key))


def succeeds_once(log: Log) -> None:
    counts = Counter(run.key for run in log.guarded if run.done)
    require(max(counts.values(), default=0) <= 1, f"done more than once: {counts.most_common(1)}")


def once_per_key(log: Log) -> None:
    """The work succeeds once for each key, and a caller gets only the complete result of that run."""
    succeeds_once(log)
    for answer in log.of("returned"):
        results = [run.id for run in log.runs if run.done and run.key == answer["key"] and run.ended <= answer["at"]]
        require(results and answer["result"] in (None, *results), f"answered without the work's result: {answer}")


def carries_on_after(timeout_s: float) -> Promise:
    """A call that gets no lock in time works anyway, but only once, and no worker succeeds twice for a key."""

    def check(log: Log) -> None:
        errors = {note["error"] for note in log.of("failed")}
        require(errors <= {"WorkFailed", "LeaseLost"}, f"a call did not carry on: {errors}")
        dues = {note["call"]: note["due"] for note in log.of("due")}
        for note in log.of("unlocked"):
            is_early = note["error"] == "AcquireTimeout" and note["at"] < dues[note["call"]] + timeout_s
            require(not is_early, f"a call did not wait for the lock: {note}")
        by_call = Counter(run.call for run in log.runs)
        by_worker = Counter((run.worker, run.key) for run in log.runs if run.done)
        for counts in (by_call, by_worker):
            require(max(counts.values(), default=0) <= 1, f"the work was repeated: {counts.most_common(1)}")

    return check


def one_job_per_key(log: Log) -> None:
    """No job starts between the first and the last attempt of another with the same key."""
    jobs: dict[str | None, Run] = {}
    for run in log.guarded:
        jobs[run.call] = replace(jobs.get(run.call, run), ended=run.ended)
    for key in {job.key for job in jobs.values()}:
        _at_most(1, (job for job in jobs.values() if job.key == key))


def debounced(log: Log) -> None:
    """A task gives way to a later one that is still queued, and the last change is always followed by a run."""
    returned, ran = {note["call"] for note in log.of("returned")}, {run.call for run in log.runs}
    for key in {note["key"] for note in log.of("changed")}:
        changes, queued, delivered = (
            [note for note in log.of(kind) if note["key"] == key] for kind in ("changed", "queued", "delivered")
        )
        if not {change["call"] for change in changes} <= returned:
            continue
        last_at = max(change["at"] for change in changes)
        require(any(run.key == key and run.done and run.began > last_at for run in log.runs), f"{key} is stale")
        for task in (task for task in delivered if task["call"] in ran):
            began = min(run.began for run in log.runs if run.call == task["call"])
            is_superseded = any(other["token"] > task["token"] and other["at"] < task["at"] for other in queued)
            was_overtaken = any(other["token"] > task["token"] and other["at"] < began for other in delivered)
            require(was_overtaken or not is_superseded, f"a superseded task ran: {task}")


def once_per_period(period_s: float) -> Promise:
    """Each period of the wall clock has one run. One that was due in an earlier period may belong to either."""

    def check(log: Log) -> None:
        offset_s = time.time() - time.monotonic() + 0.001  # a run is due at the very start of its period
        periods = [((run.due + offset_s) // period_s, (run.began + offset_s) // period_s) for run in log.runs]
        counts = Counter(due for due, began in periods if due == began)
        require(max(counts.values(), default=0) <= 1, f"several runs in one period: {counts.most_common(1)}")

    return check


def serves_only_after_migrating(log: Log) -> None:
    migrated = {run.call for run in log.runs if run.done}
    served = {note["call"] for note in log.of("served")}
    require(served <= migrated, "a container serves although its migration failed")
    require({note["call"] for note in log.of("returned")} <= served, "a container does not serve")


def limited(before: int, after: int) -> Promise:
    """The first limit always holds, and the lower one for the calls that are made after the deploy."""

    def check(log: Log) -> None:
        _at_most(before, log.guarded)
        for deploy in log.of("deployed"):
            _at_most(after, (run for run in log.guarded if run.due > deploy["at"]))

    return check


def rate_limited(limit: int, window_s: float) -> Promise:
    """A permit is granted between a call and the start of its work, so count the runs that have both in a span."""

    def check(log: Log) -> None:
        for first, last in combinations(sorted(log.runs, key=lambda run: run.began), 2):
            count = sum(first.due <= run.due and run.began <= last.began for run in log.runs)
            span_s = last.began - first.due
            require(count <= limit * (span_s // window_s + 1), f"{count} calls in {span_s:.2f} s")

    return check


def uses_only(*keys: str) -> Promise:
    return lambda log: require({run.key for run in log.runs} <= {*keys}, f"the work used something besides {keys}")
