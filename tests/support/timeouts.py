"""Timeouts for tests against real nodes: short at first, longer if the machine stalls."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from lessor import AcquireTimeout, Unavailable
from lessor.client.aio import connection as aio_connection
from lessor.client.runtime import process_exit, retirement
from lessor.client.sync import connection
from lessor.platforms.clock import continuous_ns

from .waiting import until

TEST_CLOSE_TIMEOUT_S = 60
"""The close timeout in tests. In production it is a second or two, after which the session is left to expire."""


def escalating_timeouts(shortest: float) -> tuple[float, float, float]:
    """Return a timeout that suffices unless the machine stalls, and two longer fallbacks."""
    return shortest, max(10 * shortest, 6.0), max(100 * shortest, 30.0)


def timed_out(acquire: Callable[[float], object], shortest: float = 0.2) -> AcquireTimeout:
    """Let an acquire of a held resource time out and return the error, which must be definite (P9).

    If no response arrives in time, the error is indefinite, so retry with a longer timeout.
    """
    errors: list[Exception] = []
    for timeout in escalating_timeouts(shortest):
        with pytest.raises((AcquireTimeout, Unavailable)) as caught:
            acquire(timeout)
        if isinstance(caught.value, AcquireTimeout) and not caught.value.indefinite:
            return caught.value
        errors.append(caught.value)
    raise AssertionError(f"no timeout was definite: {errors}")


async def timed_out_async(acquire: Callable[[float], Awaitable[object]], shortest: float = 0.2) -> AcquireTimeout:
    """Like `timed_out`, for an asyncio client."""
    errors: list[Exception] = []
    for timeout in escalating_timeouts(shortest):
        with pytest.raises((AcquireTimeout, Unavailable)) as caught:
            await acquire(timeout)
        if isinstance(caught.value, AcquireTimeout) and not caught.value.indefinite:
            return caught.value
        errors.append(caught.value)
    raise AssertionError(f"no timeout was definite: {errors}")


async def free_in_time(client: Any, name: str, shortest: float) -> bool:
    """Wait briefly for a name to become free; retry with a longer timeout if no response arrives."""
    for timeout in escalating_timeouts(shortest):
        try:
            return bool(await client.wait_free(name, timeout))
        except Unavailable:
            continue
    raise AssertionError("the service never responded")


def outlives(lease: Any, seconds: float) -> bool:
    """Wait until renewals have extended a lease by `seconds`; return False if it is lost first."""
    initial_expiry = lease.expire_time_unsafe()
    until(lambda: not lease.held or lease.expire_time_unsafe() > initial_expiry + 1_000 * seconds, "it is renewed")
    return bool(lease.held)


class Stopwatch:
    """Checks the time remaining in an interval that starts after the stopwatch was created."""

    def __init__(self) -> None:
        self._started_at = continuous_ns() / 1e9

    def has_remaining(self, seconds: float, measure: Callable[[], float], within: float = 1.0) -> bool:
        """Return whether `measure` returns a plausible remainder of `seconds`, with a tolerance of `within`."""
        actual = measure()
        elapsed = continuous_ns() / 1e9 - self._started_at
        return seconds - elapsed - within < actual <= seconds


@contextmanager
def extended_close_timeouts() -> Iterator[None]:
    """Give closed and collected clients ample time to release their leases, even on a slow machine."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (connection, aio_connection, process_exit, retirement):
            for name in {"CLOSE_TIMEOUT_MS", "SHUTDOWN_TIMEOUT_MS"} & set(vars(module)):
                patch.setattr(module, name, 1_000 * TEST_CLOSE_TIMEOUT_S)
        yield


EXTEND_CLOSE_TIMEOUTS = f"""
from lessor.client.aio import connection as _3
from lessor.client.runtime import process_exit as _2
from lessor.client.sync import connection as _1
for _module in (_1, _2, _3):
    _module.CLOSE_TIMEOUT_MS = _module.SHUTDOWN_TIMEOUT_MS = {1_000 * TEST_CLOSE_TIMEOUT_S}
"""
"""Source code that applies the same timeouts in a subprocess."""
