"""A lock on whichever names of a pool are free."""

import functools
from typing import Any

from ..durations import Duration
from ..errors import BadRequest, LockMisused
from ..resources import format_pool
from ..shared import task_leases
from ..shared.acquire_options import AcquireOptions
from ..shared.arguments import check_count
from ..shared.client_ref import ClientRef
from ..shared.connection import to_deadline
from ..shared.holds import Hold
from ..shared.pool import Pool, parse_pool
from ..shared.waiting import Wait
from .lease import Lease
from .lease_client import LeaseClient
from .lock import Lock


class PoolLock(Lock):
    """A lock whose options name only the first of its pool."""

    def __init__(self, client: ClientRef[LeaseClient], options: AcquireOptions[Lease], pool: Pool, count: int) -> None:
        if () in pool.members:
            raise BadRequest("a name must not be empty")
        self._pool, self._count = pool, check_count("count", count)
        pool.check_count(self._count)
        super().__init__(client, options.with_name(pool.resources[0]))

    def __repr__(self) -> str:
        return f"<Lock {format_pool(self._pool.resources, self._count)}>"

    def __getstate__(self) -> dict[str, Any]:
        return super().__getstate__() | {"_pool": self._pool.paths}

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state | {"_pool": parse_pool(state["_pool"])})

    async def locked(self, *, timeout: Duration | None = None) -> bool:
        """Return whether too many names are held. This takes a request for each name, until enough are free."""
        client, deadline_ms, free = self._client.get(), to_deadline(timeout), 0
        for resource in self._pool.resources:
            free += not await client._is_held([resource], deadline_ms)
            if free == self._count:
                return False
        return True

    def _check_self_deadlock(self, new: Hold[Lease], options: AcquireOptions[Lease]) -> None:
        try:
            super()._check_self_deadlock(new, options)
        except LockMisused:
            held = sum(
                [len(hold.lease.resources) for hold in self._holds.list_releasable(new.task_id) if hold.lease.held]
            )
            if held + self._count > len(self._pool.paths):
                raise

    async def _acquire_lease(self, hold: Hold[Lease], wait: Wait, options: AcquireOptions[Lease]) -> Lease:
        client = self._client.get()
        claim = self._pool.to_claim(client._make_claim(options), self._count)
        connection = client._connection
        wait.run_soon = connection.run_soon
        wait.enclosing = task_leases.find_enclosing(hold.task_id, client.namespace, options.wait_ms)
        if wait.enclosing is not None:
            wait.enclosing.check_any(connection.protocol, claim)
        self._waits[wait] = None
        lease = await client._claim(
            options, on_acquired=functools.partial(self._grant, hold), wait=wait, required=True, pool_claim=claim
        )
        assert lease is not None
        if hold.scoped:
            task_leases.register(hold.task_id, hold, hold.call_site)
        del self._waits[wait]
        return lease
