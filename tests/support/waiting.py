"""Polling with a deadline. This is the only module under tests/ that may sleep."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def until(predicate: Callable[[], T | None], description: str, *, timeout: float = 60.0, interval: float = 0.02) -> T:
    """Poll until `predicate` returns a truthy value, and return it. Fail after `timeout` seconds.

    The last poll happens after the deadline, so that a stalled machine does not cause a false failure.
    """
    deadline = time.monotonic() + timeout
    while True:
        timed_out = time.monotonic() >= deadline
        if result := predicate():
            return result
        if timed_out:
            message = f"timed out after {timeout} s waiting for: {description} (the last result was {result!r})"
            raise AssertionError(message)
        time.sleep(interval)
