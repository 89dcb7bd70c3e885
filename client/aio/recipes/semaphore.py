"""A semaphore whose units a client acquires and releases."""

from types import TracebackType

from ....core.wire.resources import ALL_FREE
from ...durations import Duration
from ...errors import LockMisused
from ...plain import plain
from ...resources import Name, units
from ...shared.acquire_options import acquire_options
from ...shared.lease import gone
from ...shared.recipes import Entry, LeaseStack, checked, under
from ...shared.with_statement import With, entering, for_each_with
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from ..task_id import current_task_id


class Semaphore:
    """A semaphore with `limit` units; with limit None, one that was created before.

    >>> async def example(client):
    ...     pool = client.semaphore("licences", 3)
    ...     async with pool as lease:                        # one unit
    ...         both = await pool.acquire(2)
    ...         print(await pool.try_acquire())
    ...         await both.shrink(1)
    ...         print(await pool.try_acquire() is not None)
    >>> run(example)
    None
    True
    """

    def __init__(
        self, client: LeaseClient, name: Name, limit: int | None = None, *, ttl: Duration | None = 30.0
    ) -> None:
        """Use a semaphore; one with a limit exists from its first claim to its last one."""
        checked(name, ttl)
        units(name, 1, limit)  # refuses invalid units
        self._client = client
        self._name, self._limit, self._ttl = name, plain(limit), ttl
        self._stack: LeaseStack[Lease] = LeaseStack(is_released=gone)
        self._one = client.lock(units(name, 1, limit), ttl)

    def __repr__(self) -> str:
        limit = "" if self._limit is None else f" limit={self._limit}"
        return f"<Semaphore {'/'.join(under(self._name))!r}{limit}>"

    async def acquire(
        self,
        count: int = 1,
        *,
        timeout: Duration | None = None,  # noqa: ASYNC109 - the service is told of it
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Lease:
        """Wait in the queue for `count` units. The errors are those of `Client.acquire`."""
        resource = units(self._name, count, self._limit)
        options = acquire_options(
            resource, self._ttl, timeout, data=data, max_hold=max_hold, on_lost=on_lost, awaited=True
        )
        return await self._client._acquire(options, on_acquired=self._keep)  # noqa: SLF001 - a part of the client

    async def try_acquire(
        self,
        count: int = 1,
        *,
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Lease | None:
        """Return `count` units if they are free now, else None."""
        resource = units(self._name, count, self._limit)
        options = acquire_options(resource, self._ttl, 0, data=data, max_hold=max_hold, on_lost=on_lost, awaited=True)
        return await self._client._try_acquire(options, on_acquired=self._keep)  # noqa: SLF001 - a part of the client

    async def try_acquire_free(
        self, *, data: bytes = b"", max_hold: Duration | None = None, on_lost: OnLost | None = None
    ) -> Lease | None:
        """Return a lease of all units that are free now, in one step; None if there are none, or others wait for them.

        >>> async def example(client):
        ...     pool = client.semaphore("seats", 5)
        ...     async with pool, await pool.try_acquire_free() as lease:
        ...         print(lease.resources[0].count, await pool.try_acquire_free())
        >>> run(example)
        4 None
        """
        return await self.try_acquire(ALL_FREE, data=data, max_hold=max_hold, on_lost=on_lost)

    def _keep(self, lease: Lease) -> None:
        self._stack.push(current_task_id(), lease)

    async def release(self) -> bool:
        """Release what this task has acquired last through this object; False if it was not held any more.

        If this task has acquired nothing, release what another one has.

        Raises:
            LockMisused: nothing is acquired; or only others have acquired, and different numbers of units.
        """
        entry: Entry[Lease] | None = None
        releaser = object()
        try:
            entry = self._to_release()
            while not entry.take_release(releaser):  # another thread was faster
                entry = self._to_release()
            return await entry.lease.release()
        except BaseException:  # it may come from a signal handler, before anything was done
            if entry is not None and entry.take_release(releaser):
                entry.lease._give_back()  # noqa: SLF001 - a part of the client
            raise

    def _to_release(self) -> Entry[Lease]:
        entries = self._stack.releasable()
        if mine := [entry for entry in entries if entry.task_id == current_task_id()]:
            return mine[-1]
        if not entries:
            raise LockMisused("nothing was acquired here that could be released")
        # It is unknown whose work has ended, so never free more units than that work may have held.
        if lost := [entry for entry in entries if not entry.lease.held]:
            return lost[-1]
        if len({entry.lease.resources[0].count for entry in entries}) > 1:
            raise LockMisused(
                f"others hold different numbers of units of {self!r}, so it is unclear which to release; "
                "call release() of the lease that acquire() returned"
            )
        return entries[-1]

    async def __aenter__(self) -> Lease:
        """Wait in the queue for one unit."""
        return await self._one._begin(*entering())  # noqa: SLF001 - a part of the semaphore

    async def _end(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, this: With
    ) -> None:
        """Release it.

        Raises:
            LeaseLost: it was lost while the body ran.
            LockMisused: without an `async with`, it is unclear which lease is meant; nothing is released.
        """
        await self._one._end(kind, error, trace, this)  # noqa: SLF001 - a part of the semaphore

    __aexit__ = for_each_with(_end)
