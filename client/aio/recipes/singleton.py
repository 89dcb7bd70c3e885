"""A function that runs on one host at a time, such as a job that many hosts start."""

import functools
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from typing import Final, ParamSpec, TypeVar

from ...durations import Duration, milliseconds
from ...errors import AcquireTimeout, LockMisused
from ...resources import Name
from ...shared.functions import check_decorated, finished
from ...shared.recipes import ENDPOINTS, SKIPPED, Deadline, Skipped, check_job, started, under
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient

P = ParamSpec("P")
R = TypeVar("R")

_job_lease: Final[ContextVar[Lease]] = ContextVar("lessor_job_lease")


def job_lease() -> Lease:
    """Return the lease of the singleton that runs now: to pass on its token, or to check that it is still held.

    The functions that the job calls can ask, too.

    >>> async def example(client):
    ...     @client.singleton("nightly-report")
    ...     async def report():
    ...         return job_lease().name
    ...     print(await report())
    >>> run(example)
    nightly-report

    Raises:
        LockMisused: no singleton runs in this task.
    """
    lease = _job_lease.get(None)
    if lease is None:
        raise LockMisused("job_lease was called, but no singleton runs here")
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
    """Make a function run on one host at a time, such as a job that many hosts start.

    Args:
        name: of the job, and of its lease while it runs. A second lease, of the name with ".started", marks the start.
        client: None: one for each call, to the endpoints in LESSOR_ENDPOINTS.
        timeout: how long to wait if it runs elsewhere, or has just run. After that it is skipped, and SKIPPED is
            returned. If the service is lost meanwhile, the call raises AcquireTimeout or Unavailable instead.
        min_hold: the least time between two starts, however soon the job ends or dies. Choose more than the difference
            between the clocks of the hosts, and less than the time between two runs.
        ttl: of the lease, which is renewed while the function runs.
        on_lost: as in `Client.acquire`. If the lease is lost, the call also raises LeaseLost at its end.

    The task that runs the function is cancelled if the lease is lost.

    >>> async def example(client):
    ...     @client.singleton("nightly-report", min_hold=60)
    ...     async def report():
    ...         return "done"
    ...     print(await report(), await report())
    >>> run(example)
    done SKIPPED
    """
    check_job(name, ttl, timeout, min_hold, on_lost, awaited=True)

    def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R | Skipped]]:
        check_decorated(function, awaited=True)

        @functools.wraps(function)
        async def run(*arguments: P.args, **options: P.kwargs) -> R | Skipped:
            return finished(function, await alone(lambda: function(*arguments, **options)))

        return run

    async def alone(job: Callable[[], Awaitable[R]]) -> R | Skipped:
        if client is None:
            async with LeaseClient(os.environ.get(*ENDPOINTS)) as own:
                return await held(own, job)
        return await held(client, job)

    async def held(using: LeaseClient, job: Callable[[], Awaitable[R]]) -> R | Skipped:
        deadline = Deadline(time.monotonic, timeout)
        running = using.lock(
            under(name),
            ttl,
            timeout=timeout,
            on_lost=on_lost,
            cancel_on_loss=True,  # asyncio only
        )
        async with AsyncExitStack() as stack:
            try:
                lease = await stack.enter_async_context(running)
                if milliseconds(min_hold):
                    # only its ttl ends it: it outlives the job, this client and this process
                    await using.acquire(
                        started(name), min_hold, timeout=deadline.left(), detached=True, auto_renew=False
                    )
            except AcquireTimeout as error:
                if error.indefinite:  # the service is lost, so nothing says that another host runs the job
                    raise
                return SKIPPED
            stack.callback(_job_lease.reset, _job_lease.set(lease))
            return await job()
        raise AssertionError("the stack hides no error")

    return decorate
