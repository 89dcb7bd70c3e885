# Generated from client/aio/recipes/singleton.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Singleton jobs: functions that are started on many hosts but run on only one at a time."""

import functools
import os
import time
from collections.abc import Callable
from contextlib import ExitStack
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
        LockMisused: no singleton job is running in this thread.

    >>> @client.singleton("nightly-report")
    ... def report():
    ...     return job_lease().name
    >>> print(report())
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
) -> Callable[[Callable[P, R]], Callable[P, R | Skipped]]:
    """Decorate a function so that it runs on only one host at a time, such as a cron job installed on many hosts.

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

    >>> @client.singleton("nightly-report", min_hold=60)
    ... def report():
    ...     return "done"
    >>> print(report(), report())
    done SKIPPED
    """
    check_job(name, ttl, timeout, min_hold, on_lost, allow_async=False)

    def decorate(function: Callable[P, R]) -> Callable[P, R | Skipped]:
        check_decorated(function, allow_async=False)

        @functools.wraps(function)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | Skipped:
            return ensure_finished(function, run_job(lambda: function(*args, **kwargs)))

        return wrapper

    def run_job(job: Callable[[], R]) -> R | Skipped:
        if client is None:
            with LeaseClient(os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINTS)) as temporary_client:
                return run_locked(temporary_client, job)
        return run_locked(client, job)

    def run_locked(job_client: LeaseClient, job: Callable[[], R]) -> R | Skipped:
        deadline = Deadline(time.monotonic, timeout)
        lock = job_client.lock(subpath(name), ttl, timeout=timeout, on_lost=on_lost)
        with ExitStack() as stack:
            try:
                lease = stack.enter_context(lock)
                if to_milliseconds(min_hold):
                    # This lease ends only when its TTL expires, so it outlives the job, the client and the process.
                    job_client.acquire(
                        cooldown_path(name), min_hold, timeout=deadline.remaining(), detached=True, auto_renew=False
                    )
            except AcquireTimeout as error:
                if error.indefinite:  # the service is unreachable, so the job might not be running elsewhere
                    raise
                return SKIPPED
            stack.callback(_job_lease.reset, _job_lease.set(lease))
            return job()
        raise AssertionError("unreachable: the exit stack never suppresses exceptions")

    return decorate
