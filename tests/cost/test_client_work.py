"""Entering, leaving and cancelling cost a client the same, however many other holds and waits it has.

These calls have no row, because their result depends on the current state of each of some leases, though of no waiter:

- `Semaphore.release` by a caller without a lease, which prefers a lost one and refuses leases of different sizes;
- `Lock.owned` by a caller that has never tried to acquire, which considers all leases of the object;
- `Lock.acquire`, and a block of `lock_any`, which check the caller's own leases from the same object;
- a blocking wait inside an event loop, which checks the blocks of that loop's tasks.
"""

import asyncio
import sys
import threading
from collections import Counter

import pytest

import lessor.aio
from lessor.client.clock import now_ms

from .crowds import KINDS, TTL, Row, list_rows, play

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
    is_usual = row.sharing == ("one object" if KINDS[row.kind].is_reusable else "one name")
    return [
        pytest.mark.slow
        if is_usual and row.scene in ("complete", "stack") and row.is_default == KINDS[row.kind].needs_default
        else pytest.mark.deep
    ]


@pytest.mark.parametrize("row", [pytest.param(row, marks=choose_tier(row), id=str(row)) for row in list_rows()])
def test_the_work_of_a_crowd_grows_at_most_linearly(node, row, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.settings._configured", None)  # a crowd configures the default client
    # Tracing makes the loop late. Another thread then visits its leases by the clock, whatever the callers do.
    # The next test counts such a visit.
    monkeypatch.setattr("lessor.client.aio.late_renewals.LateRenewals.start_if_due", lambda _: None)
    for _ in range(ATTEMPTS):
        if not (excess := find_excess(node.endpoints, row)):
            break
    assert excess == {}


def test_a_visit_to_the_leases_of_a_late_loop_grows_at_most_linearly(node, monkeypatch):
    async def count_visit(size):
        async with lessor.aio.connect(node.endpoints) as client:
            await asyncio.gather(*(client.acquire(f"late {size} {number}", ttl=TTL) for number in range(size)))
            engine, steps = client._connection._engine, Steps()
            with monkeypatch.context() as patch:
                patch.setattr(engine.protocol, "wake_at_ms", lambda: 0)
                with steps:
                    engine.late_loop_check.check(now_ms())
        assert steps.result["lessor.client.aio.late_renewals LateRenewals._is_due"] >= size  # it saw every lease
        return steps.result.total()

    small, large = (asyncio.run(count_visit(size)) for size in (SMALL, LARGE))
    assert large <= GROWTH_MAX * small


def test_the_check_of_a_loop_that_is_on_time_visits_no_lease(node, monkeypatch):
    """It runs ten times a second for every client, and a process may have a thousand."""
    monkeypatch.setattr("lessor.client.aio.late_loop.REVIEW_INTERVAL_MS", 1_000 * 3_600)

    async def count_check():
        async with lessor.aio.connect(node.endpoints) as client:
            await client.acquire("on time", ttl=TTL)
            engine, steps = client._connection._engine, Steps()
            with monkeypatch.context() as patch:
                patch.setattr(engine.protocol, "wake_at_ms", lambda: now_ms() + 1_000 * TTL)
                with steps:
                    engine.late_loop_check.check(now_ms())
        return steps.result

    steps = asyncio.run(count_check())
    assert steps["lessor.client.aio.late_loop LateLoopCheck.check"] > 0
    assert [step for step in steps if "lease" in step.lower()] == []
