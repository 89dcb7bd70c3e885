"""Singleton jobs: functions that are started on many hosts but run on only one at a time."""

import functools
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Final, ParamSpec, TypeVar

from ....core.endpoints import DEFAULT_ENDPOINTS
from ...durations import Duration, to_milliseconds
from ...errors import AcquireTimeout, LockMisused
from ...resources import Name
from ...shared.client import ENDPOINTS_VARIABLE
from ...shared.client_ref import ClientRef
from ...shared.functions import check_decorated, ensure_finished
from ...shared.name_function import NameFunction
from ...shared.recipes import SKIPPED, Deadline, Skipped, check_job, cooldown_path, subpath
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from .markers import make_marker_data, release_overdue_marker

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
    name: Name | Callable[..., Name],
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
            records that the job has started. `lessor lock --min-hold` uses the same two leases. The name may be a
            function that takes some or all of the job's arguments.
        client: the client to use. By default, each call opens its own connection, with the settings of
            `lessor.configure` and the environment. LESSOR_NAMESPACE is ignored.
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
    check_job("job" if callable(name) else name, ttl, timeout, min_hold, on_lost, allow_async=True)
    job = _Job(ClientRef(LeaseClient, client), timeout, min_hold, ttl, on_lost)

    def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R | Skipped]]:
        check_decorated(function, allow_async=True)
        name_of = NameFunction(name, function) if callable(name) else name

        @functools.wraps(function)
        async def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | Skipped:
            job_name = name_of(args, kwargs) if callable(name_of) else name_of
            return ensure_finished(function, await job.run(job_name, lambda: function(*args, **kwargs)))

        return wrapper

    return decorate


@dataclass(frozen=True)
class _Job:
    """The arguments of `singleton`. Unlike a closure, this can be pickled along with the decorated function."""

    client: ClientRef[LeaseClient]
    timeout: Duration | None
    min_hold: Duration
    ttl: Duration
    on_lost: OnLost | None

    async def run(self, name: Name, function: Callable[[], Awaitable[R]]) -> R | Skipped:
        if self.client.client is not None:
            return await self._run_locked(self.client.client, name, function)
        settings = self.client.settings
        if settings.endpoints is None:
            settings = replace(settings, endpoints=os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINTS))
        async with LeaseClient(**settings.to_arguments()) as temporary_client:
            return await self._run_locked(temporary_client, name, function)

    async def _run_locked(self, client: LeaseClient, name: Name, function: Callable[[], Awaitable[R]]) -> R | Skipped:
        deadline = Deadline(time.monotonic, self.timeout)
        cooldown = cooldown_path(name)  # also rejects an empty path, which would lock the whole namespace
        lock = client.lock(
            subpath(name),
            self.ttl,
            timeout=self.timeout,
            on_lost=self.on_lost,
            cancel_on_loss=True,  # asyncio only
        )
        async with AsyncExitStack() as stack:
            try:
                lease = await stack.enter_async_context(lock)
                if to_milliseconds(self.min_hold):
                    await release_overdue_marker(client, cooldown)
                    # This lease ends only when its TTL expires, so it outlives the job, the client and the process.
                    await client.acquire(
                        cooldown,
                        self.min_hold,
                        timeout=deadline.remaining(),
                        data=make_marker_data(),
                        detached=True,
                        auto_renew=False,
                    )
            except AcquireTimeout as error:
                if error.indefinite:  # the service is unreachable, so the job might not be running elsewhere
                    raise
                return SKIPPED
            stack.callback(_job_lease.reset, _job_lease.set(lease))
            return await function()
        raise AssertionError("unreachable: the exit stack never suppresses exceptions")
