"""Short times for tests on real nodes, and longer ones for machines that stall."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from lessor import AcquireTimeout, Unavailable
from lessor.client.aio import connection as loop_caller
from lessor.client.shared import process_exit
from lessor.client.sync import connection
from lessor.transport.clock import passed_ns

from .waiting import until

ENDS_S = 60
"""Time for a client to close in tests. For users it is a second or two; then the session ends by itself, later."""


def longer(shortest: float) -> tuple[float, float, float]:
    """Return a time that is enough unless the machine stalls, and two longer ones."""
    return shortest, max(10 * shortest, 6.0), max(100 * shortest, 30.0)


def timed_out(acquire: Callable[[float], object], shortest: float = 0.2) -> AcquireTimeout:
    """Acquire something held, with a timeout, and return the error, which must be definite (P9).

    Without an answer in time, the error is indefinite. Then a longer timeout is tried.
    """
    told: list[Exception] = []
    for timeout in longer(shortest):
        with pytest.raises((AcquireTimeout, Unavailable)) as caught:
            acquire(timeout)
        if isinstance(caught.value, AcquireTimeout) and not caught.value.indefinite:
            return caught.value
        told.append(caught.value)
    raise AssertionError(f"no timeout was definite: {told}")


async def timed_out_awaited(acquire: Callable[[float], Awaitable[object]], shortest: float = 0.2) -> AcquireTimeout:
    """Do the same with an asyncio client."""
    told: list[Exception] = []
    for timeout in longer(shortest):
        with pytest.raises((AcquireTimeout, Unavailable)) as caught:
            await acquire(timeout)
        if isinstance(caught.value, AcquireTimeout) and not caught.value.indefinite:
            return caught.value
        told.append(caught.value)
    raise AssertionError(f"no timeout was definite: {told}")


async def free_in_time(client: Any, name: str, shortest: float) -> bool:
    """Wait a short time for a free name, or longer if that was not even enough for an answer."""
    for timeout in longer(shortest):
        try:
            return bool(await client.wait_free(name, timeout))
        except Unavailable:
            continue
    raise AssertionError("there was never an answer")


def outlives(lease: Any, seconds: float) -> bool:
    """Wait until renewals have extended a lease by this time; return False if it was lost before."""
    first = lease.expire_time_unsafe()
    until(lambda: not lease.held or lease.expire_time_unsafe() > first + 1_000 * seconds, "it is renewed")
    return bool(lease.held)


class Since:
    """Bounds the remaining part of a time that starts after this object was created."""

    def __init__(self) -> None:
        """Start now."""
        self._began = passed_ns() / 1e9

    def left(self, seconds: float, look: Callable[[], float], within: float = 1.0) -> bool:
        """Return whether `look` returns a plausible remainder of this time, with a tolerance of `within`."""
        found = look()
        gone = passed_ns() / 1e9 - self._began
        return seconds - gone - within < found <= seconds


@contextmanager
def unhurried_ends() -> Iterator[None]:
    """Give closed and collected clients ample time to release their leases, even on a slow machine."""
    with pytest.MonkeyPatch.context() as patched:
        for module in (connection, loop_caller, process_exit):
            for name in {"CLOSE_TIMEOUT_MS", "END_TIMEOUT_MS"} & set(vars(module)):
                patched.setattr(module, name, 1_000 * ENDS_S)
        yield


UNHURRIED = f"""
from lessor.client.aio import connection as _3
from lessor.client.shared import process_exit as _2
from lessor.client.sync import connection as _1
for _each in (_1, _2, _3):
    _each.CLOSE_TIMEOUT_MS = _each.END_TIMEOUT_MS = {1_000 * ENDS_S}
"""
"""The same for a program in its own process."""
