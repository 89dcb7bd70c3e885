"""Entering, leaving and cancelling cost a client the same, however many other holds and waits it has.

These calls have no row, because their result depends on the current state of each of some leases, though of no waiter:

- `Semaphore.release` by a caller without a lease, which prefers a lost one and refuses leases of different sizes;
- `Lock.owned` by a caller that has never tried to acquire, which considers all leases of the object;
- `Lock.acquire`, and a block of `lock_any`, which check the caller's own leases from the same object;
- a blocking wait inside an event loop, which checks the blocks of that loop's tasks.
"""

import sys
import threading
from collections import Counter

import pytest

from .crowds import KINDS, Row, list_rows, play

SMALL, LARGE = 20, 200
GROWTH_MAX = 1.5 * LARGE / SMALL
TIMER_STEPS_MAX = 40 * LARGE
"""Timers visit every waiter, and how often depends on the machine. A scan for each caller takes 100 * LARGE or more."""

BOUNDED = tuple(
    f"lessor.client.sansio.requests RequestTable.{name}"
    for name in ("_timeout_ms", "_is_awaiting", "_resend_due", "_resend_at_ms", "schedule_wake")
)
"""The retry timer visits the requests in flight, which the send window limits, and only while responses are slow."""

ATTEMPTS = 3
"""A stall adds the work of timers and retries, but cannot hide any."""

ALWAYS_RUN = [
    Row("asyncio", "fifty units", "one object", "complete"),
    Row("asyncio", "lock", "one object", "cancel_waits"),
    Row("blocking", "units by acquire", "one object", "complete"),
]
MAIN_KINDS = ("lock", "read_lock", "semaphore", "cached_lock", "once", "rate_limit")
"""`make slow` runs the usual rows of these kinds, and `make deep` all other rows."""


class Steps:
    """Counts the calls of each function of the client, and its lines, since a loop need not call anything.

    It sees this thread and those that start meanwhile, but not those of the node.
    """

    def __init__(self):
        self._tracers, self._readers, self.result = {}, [], Counter()

    def __enter__(self):
        self._previous = sys.gettrace(), threading.gettrace()
        sys.settrace(self._on_call)
        threading.settrace(self._on_call)

    def __exit__(self, *_):
        sys.settrace(self._previous[0])
        threading.settrace(self._previous[1])
        for name, read in self._readers.copy():  # the engine thread goes on counting
            self.result[name] += read()

    def _on_call(self, frame, _event, _argument):
        try:
            return self._tracers[id(frame.f_code)][1]
        except KeyError:
            tracer = self._make_tracer(frame)
            self._tracers[id(frame.f_code)] = frame.f_code, tracer  # keeping the code keeps its ID unique
            return tracer

    def _make_tracer(self, frame):
        if not (module := frame.f_globals.get("__name__", "")).startswith("lessor.client."):
            return None
        count = 0

        def on_step(_frame, _event, _argument):
            nonlocal count
            count += 1
            return on_step

        self._readers.append((f"{module} {frame.f_code.co_qualname}", lambda: count))
        return on_step


def count_steps(endpoints, row, size):
    steps = Steps()
    play(endpoints, row, size, steps)
    return steps.result


def find_excess(endpoints, row):
    small, large = (count_steps(endpoints, row, size) for size in (SMALL, LARGE))
    engine_step = "lessor.client.shared.engine.sockets Pump.step"
    assert all(counts[engine_step] for counts in (small, large))  # the engine was seen
    return {
        name: (small[name], count)
        for name, count in large.items()
        if count > GROWTH_MAX * small[name] + TIMER_STEPS_MAX and not name.startswith(BOUNDED)
    }


def choose_tier(row):
    if row in ALWAYS_RUN:
        return []
    if row.kind not in MAIN_KINDS:
        return [pytest.mark.deep]
    is_usual = row.sharing == ("one object" if KINDS[row.kind].is_reusable else "one name")
    return [
        pytest.mark.slow
        if is_usual and row.scene == "complete" and row.is_default == KINDS[row.kind].needs_default
        else pytest.mark.deep
    ]


@pytest.mark.parametrize("row", [pytest.param(row, marks=choose_tier(row), id=str(row)) for row in list_rows()])
def test_the_work_of_a_crowd_grows_at_most_linearly(node, row, monkeypatch):
    monkeypatch.setattr(
        "lessor.client.shared.settings.location._configured", None
    )  # a crowd configures the default client
    for _ in range(ATTEMPTS):
        if not (excess := find_excess(node.endpoints, row)):
            break
    assert excess == {}
