"""A lock on whichever name of a pool is free."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Any, Literal

from ...core.wire.validation import check_flag
from ..durations import Duration
from ..errors import BadRequest, LockMisused
from ..resources import Name
from ..shared import task_leases, telemetry
from ..shared.acquire_options import AcquireOptions, parse_acquire_options
from ..shared.client_ref import ClientRef
from ..shared.connection import to_deadline
from ..shared.holds import Hold
from ..shared.pool import Pool, parse_pool
from ..shared.waiting import Wait
from .lease import Lease, OnLost
from .lease_client import LeaseClient
from .lock import Lock, grant
from .pool_wait import PoolWait


def lock_any(
    names: Iterable[Name],
    ttl: Duration | None = 30.0,
    *,
    timeout: Duration | None = None,
    data: bytes = b"",
    max_hold: Duration | None = None,
    progress_timeout: Duration | None = None,
    on_lost: OnLost | None = None,
    keeper: Literal["process"] | None = None,
    cancel_on_loss: bool = False,  # asyncio only
    client: LeaseClient | None = None,
) -> Lock:
    """Return a lock that holds exactly one of the names, chosen at random among the free ones, or waits for one.

    `lease.name` and `lease.path` say which it is. A path's segments are always strings. The other arguments are those
    of `lessor.aio.lock`, and `client` replaces the default client. `locked()` says whether all the names are held.

    Callers that wait for the same set of names are served in order. With `timeout=0`, a call tries every name, and may
    overtake them.

    Raises:
        AcquireTimeout: on entry, if no name was free in time.
        Unavailable, ServiceBusy, ClusterTooOld: on entry. The block does not run.
        LeaseLost: on exit, if the lock was lost during the block.
        BadRequest: an argument is invalid.

    >>> async def example(client):
    ...     gpus = lessor.aio.lock_any([("gpu", 0), ("gpu", 1)], timeout=60)
    ...     async with gpus as first, gpus as second:
    ...         print(sorted([first.path, second.path]))
    >>> run(example)
    [('gpu', '0'), ('gpu', '1')]
    """
    check_flag("cancel_on_loss", cancel_on_loss)  # asyncio only
    pool = parse_pool(names)
    if () in pool.members:
        raise BadRequest("a name must not be empty")
    options = parse_acquire_options(
        pool.resources[0],
        ttl,
        timeout,
        data=data,
        max_hold=max_hold,
        progress_timeout=progress_timeout,
        on_lost=on_lost,
        keeper=keeper,
        allow_async=True,
    )
    return _PoolLock(
        ClientRef(LeaseClient) if client is None else client._ref(),  # noqa: SLF001 - package-private
        pool,
        options,
        cancel_on_loss=cancel_on_loss,  # asyncio only
    )


class _PoolLock(Lock):
    """A lock whose options name only the first of its pool."""

    _client: ClientRef[LeaseClient]

    def __init__(
        self, client: ClientRef[LeaseClient], pool: Pool, options: AcquireOptions[Lease], **flags: bool
    ) -> None:
        super().__init__(client, options, **flags)
        self._pool = pool

    def __repr__(self) -> str:
        return f"<Lock one of {self._pool}>"

    def __getstate__(self) -> dict[str, Any]:
        return super().__getstate__() | {"_pool": self._pool.paths}

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state | {"_pool": parse_pool(state["_pool"])})

    async def locked(self, *, timeout: Duration | None = None) -> bool:
        """Return whether every name is held. This takes a request for each name up to the first free one."""
        client, deadline_ms = self._client.get(), to_deadline(timeout)
        for resource in self._pool.resources:
            if not await client._is_held([resource], deadline_ms):  # noqa: SLF001 - package-private
                break
        else:
            return True
        return False

    def _check_self_deadlock(self, new: Hold[Lease], options: AcquireOptions[Lease]) -> None:
        try:
            super()._check_self_deadlock(new, options)
        except LockMisused:
            if sum([hold.lease.held for hold in self._holds.list_releasable(new.task_id)]) >= len(self._pool.paths):
                raise

    async def _acquire_lease(self, hold: Hold[Lease], _wait: Wait, options: AcquireOptions[Lease]) -> Lease:
        self._holds.add(hold)
        client, tools = self._client.get(), telemetry.instruments
        wait = PoolWait(client, self._pool, options, on_acquired=functools.partial(grant, hold))
        wait.enclosing = task_leases.find_enclosing(hold.task_id, client.namespace, options.wait_ms)
        if wait.enclosing is not None:
            wait.enclosing.check_any(client._connection.protocol, self._pool.resources)  # noqa: SLF001 - package-private
        span = None if tools is None else telemetry.WaitSpan(tools, client.namespace, options.resources)
        try:
            self._waits.append(wait)
            lease = await wait.run()
            wait.finish()
        except BaseException as error:
            try:
                wait.finish()
            finally:
                wait.finish()  # a signal handler may have interrupted the cleanup after a timeout
            if span is not None:
                span.fail(error)
            raise
        if span is not None:
            span.end("granted")
        if options.keeper:
            await lease._wait_for_keeper()  # noqa: SLF001 - package-private
        if hold.scoped:
            task_leases.register(hold.task_id, hold)
        self._prune()
        return lease
