"""Singleton jobs: functions that are started on many hosts but run on only one at a time."""

import functools
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from typing import Final, ParamSpec, TypeVar

from ....core.endpoints import DEFAULT_ENDPOINTS
from ...durations import Duration, to_milliseconds
from ...errors import AcquireTimeout, LockMisused
from ...resources import Name
from ...shared.client import ENDPOINTS_VARIABLE
from ...shared.functions import check_decorated, ensure_finished
from ...shared.recipes import SKIPPED, Deadline, Skipped, check_job, cooldown_path, subpath
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient

P = ParamSpec("P")
R = TypeVar("R")

_job_lease: Final[ContextVar[Lease]] = ContextVar("lessor_job_lease")


def job_lease() -> Lease:
    """Return the lease of the running singleton job, e.g. to get its token or to check that it is still held.

    This also works in functions that the job calls.

    Raises:
        LockMisused: no singleton job is running in this task.

    >>> async def example(client):
    ...     @client.singleton("nightly-report")
    ...     async def report():
    ...         return job_lease().name
    ...     print(await report())
    >>> run(example)
    nightly-report
    """
    lease = _job_lease.get(None)
    if lease is None:
        raise LockMisused("job_lease() was called outside a singleton job")
    return lease


def singleton(
    name: Name,
    *,
    client: LeaseClient | None = None,
    timeout: Duration | None = 0,
    min_hold: Duration = 0,
    ttl: Duration = 30.0,
    on_lost: OnLost | None = None,
) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Awaitable[R | Skipped]]]:
    """Decorate a function so that it runs on only one host at a time, such as a cron job installed on many hosts.

    In asyncio, the function is cancelled if the lease is lost.

    Args:
        name: the name of the job, and of the lease held while it runs. A second lease, with the suffix ".started",
            records that the job has started. `lessor lock --min-hold` uses the same two leases.
        client: the client to use. By default, each call opens its own connection to LESSOR_ENDPOINTS.
        timeout: how long to wait if the job is running elsewhere or has just run. After that, the call is skipped and
            returns SKIPPED. If the service is unreachable, the call raises AcquireTimeout or Unavailable instead.
        min_hold: the minimum time between two starts, even if the job finishes or dies sooner. Choose a value greater
            than the clock skew between hosts and less than the interval between runs.
        ttl: the TTL of the lease, which is renewed while the function runs.
        on_lost: see `Client.acquire`. If the lease is lost, the call also raises LeaseLost when it ends.

    >>> async def example(client):
    ...     @client.singleton("nightly-report", min_hold=60)
    ...     async def report():
    ...         return "done"
    ...     print(await report(), await report())
    >>> run(example)
    done SKIPPED
    """
    check_job(name, ttl, timeout, min_hold, on_lost, allow_async=True)

    def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R | Skipped]]:
        check_decorated(function, allow_async=True)

        @functools.wraps(function)
        async def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | Skipped:
            return ensure_finished(function, await run_job(lambda: function(*args, **kwargs)))

        return wrapper

    async def run_job(job: Callable[[], Awaitable[R]]) -> R | Skipped:
        if client is None:
            async with LeaseClient(os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINTS)) as temporary_client:
                return await run_locked(temporary_client, job)
        return await run_locked(client, job)

    async def run_locked(job_client: LeaseClient, job: Callable[[], Awaitable[R]]) -> R | Skipped:
        deadline = Deadline(time.monotonic, timeout)
        lock = job_client.lock(
            subpath(name),
            ttl,
            timeout=timeout,
            on_lost=on_lost,
            cancel_on_loss=True,  # asyncio only
        )
        async with AsyncExitStack() as stack:
            try:
                lease = await stack.enter_async_context(lock)
                if to_milliseconds(min_hold):
                    # This lease ends only when its TTL expires, so it outlives the job, the client and the process.
                    await job_client.acquire(
                        cooldown_path(name), min_hold, timeout=deadline.remaining(), detached=True, auto_renew=False
                    )
            except AcquireTimeout as error:
                if error.indefinite:  # the service is unreachable, so the job might not be running elsewhere
                    raise
                return SKIPPED
            stack.callback(_job_lease.reset, _job_lease.set(lease))
            return await job()
        raise AssertionError("unreachable: the exit stack never suppresses exceptions")

    return decorate
