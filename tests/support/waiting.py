"""Polling with a deadline. This is the only module under tests/ that may sleep."""

import os
import time
from collections.abc import Callable

MAX_PAUSE_S = 2.0


def until[T](
    predicate: Callable[[], T | None], description: str, *, timeout: float = 60.0, interval: float = 0.02
) -> T:
    """Poll until `predicate` returns a truthy value, and return it. Fail after `timeout` seconds.

    The last poll happens after the deadline, so that a stalled machine does not cause a false failure. An expensive
    predicate, such as one that runs a program, is polled less often, or it would take a core from what it waits for.
    """
    deadline = time.monotonic() + timeout
    while True:
        timed_out = time.monotonic() >= deadline
        cpu_before = _cpu_time()
        if result := predicate():
            return result
        if timed_out:
            message = f"timed out after {timeout} s waiting for: {description} (the last result was {result!r})"
            raise AssertionError(message)
        time.sleep(max(interval, min(4 * (_cpu_time() - cpu_before), MAX_PAUSE_S)))


def _cpu_time() -> float:
    """Of this thread and of finished child processes, in seconds."""
    times = os.times()
    return time.thread_time() + times.children_user + times.children_system
