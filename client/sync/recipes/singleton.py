# Generated from client/aio/recipes/singleton.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A function that runs on one host at a time, such as a job that many hosts start."""

import functools
import os
import time
from collections.abc import Callable
from contextlib import ExitStack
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

    >>> @client.singleton("nightly-report")
    ... def report():
    ...     return job_lease().name
    >>> print(report())
    nightly-report

    Raises:
        LockMisused: no singleton runs in this thread.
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
) -> Callable[[Callable[P, R]], Callable[P, R | Skipped]]:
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

    >>> @client.singleton("nightly-report", min_hold=60)
    ... def report():
    ...     return "done"
    >>> print(report(), report())
    done SKIPPED
    """
    check_job(name, ttl, timeout, min_hold, on_lost, awaited=False)

    def decorate(function: Callable[P, R]) -> Callable[P, R | Skipped]:
        check_decorated(function, awaited=False)

        @functools.wraps(function)
        def run(*arguments: P.args, **options: P.kwargs) -> R | Skipped:
            return finished(function, alone(lambda: function(*arguments, **options)))

        return run

    def alone(job: Callable[[], R]) -> R | Skipped:
        if client is None:
            with LeaseClient(os.environ.get(*ENDPOINTS)) as own:
                return held(own, job)
        return held(client, job)

    def held(using: LeaseClient, job: Callable[[], R]) -> R | Skipped:
        deadline = Deadline(time.monotonic, timeout)
        running = using.lock(under(name), ttl, timeout=timeout, on_lost=on_lost)
        with ExitStack() as stack:
            try:
                lease = stack.enter_context(running)
                if milliseconds(min_hold):
                    # only its ttl ends it: it outlives the job, this client and this process
                    using.acquire(started(name), min_hold, timeout=deadline.left(), detached=True, auto_renew=False)
            except AcquireTimeout as error:
                if error.indefinite:  # the service is lost, so nothing says that another host runs the job
                    raise
                return SKIPPED
            stack.callback(_job_lease.reset, _job_lease.set(lease))
            return job()
        raise AssertionError("the stack hides no error")

    return decorate
