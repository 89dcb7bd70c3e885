# Generated from client/aio/recipes/semaphore.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A counting semaphore."""

from types import TracebackType

from ....core.wire.resources import ALL_FREE
from ...durations import Duration
from ...errors import LockMisused
from ...plain import normalize
from ...resources import Name, units
from ...shared.acquire_options import acquire_options
from ...shared.lease import was_released
from ...shared.recipes import Entry, LeaseStack, check_recipe, subpath
from ...shared.with_statement import WithStatement, current_statement, pass_statement
from ..lease import Lease, OnLost
from ..lease_client import LeaseClient
from ..task_id import current_task_id


class Semaphore:
    """A counting semaphore with `limit` units.

    With a limit, the semaphore exists for as long as it has holders or waiters. If `limit` is None, it must have been
    created with `Client.create_semaphore`.

    >>> pool = client.semaphore("licences", 3)
    >>> with pool as lease:                        # one unit
    ...     both = pool.acquire(2)
    ...     print(pool.try_acquire())
    ...     both.shrink(1)
    ...     print(pool.try_acquire() is not None)
    None
    True
    """

    def __init__(
        self, client: LeaseClient, name: Name, limit: int | None = None, *, ttl: Duration | None = 30.0
    ) -> None:
        check_recipe(name, ttl)
        units(name, 1, limit)  # validates the limit
        self._client = client
        self._name, self._limit, self._ttl = name, normalize(limit), ttl
        self._stack: LeaseStack[Lease] = LeaseStack(is_released=was_released)
        self._unit_lock = client.lock(units(name, 1, limit), ttl)

    def __repr__(self) -> str:
        limit = "" if self._limit is None else f" limit={self._limit}"
        return f"<Semaphore {'/'.join(subpath(self._name))!r}{limit}>"

    def acquire(
        self,
        count: int = 1,
        *,
        timeout: Duration | None = None,
        data: bytes = b"",
        max_hold: Duration | None = None,
        on_lost: OnLost | None = None,
    ) -> Lease:
        """Acquire `count` units, waiting in the queue if necessary. See `Client.acquire` for the exceptions."""
        resource = units(self._name, count, self._limit)
        options = acquire_options(
            resource, self._ttl, timeout, data=data, max_hold=max_hold, on_lost=on_lost, awaited=False
        )
        return self._client._acquire(options, on_acquired=self._push)  # noqa: SLF001 - package-private

    def try_acquire(
        self, count: int = 1, *, data: bytes = b"", max_hold: Duration | None = None, on_lost: OnLost | None = None
    ) -> Lease | None:
        """Acquire `count` units if they are available immediately. Otherwise return None."""
        resource = units(self._name, count, self._limit)
        options = acquire_options(resource, self._ttl, 0, data=data, max_hold=max_hold, on_lost=on_lost, awaited=False)
        return self._client._try_acquire(options, on_acquired=self._push)  # noqa: SLF001 - package-private

    def try_acquire_free(
        self, *, data: bytes = b"", max_hold: Duration | None = None, on_lost: OnLost | None = None
    ) -> Lease | None:
        """Atomically acquire all free units. Return None if there are none, or if others are waiting for them.

        >>> pool = client.semaphore("seats", 5)
        >>> with pool, pool.try_acquire_free() as lease:
        ...     print(lease.resources[0].count, pool.try_acquire_free())
        4 None
        """
        return self.try_acquire(ALL_FREE, data=data, max_hold=max_hold, on_lost=on_lost)

    def _push(self, lease: Lease) -> None:
        self._stack.push(current_task_id(), lease)

    def release(self) -> bool:
        """Release the last lease that this thread acquired through this object. Return whether it was still held.

        If the current thread has no such lease, release one that was acquired elsewhere.

        Raises:
            LockMisused: there is nothing to release, or all leases were acquired elsewhere and differ in size.
        """
        entry: Entry[Lease] | None = None
        releaser = object()
        try:
            entry = self._find_for_release()
            while not entry.claim_release(releaser):  # lost the race to another thread
                entry = self._find_for_release()
            return entry.lease.release()
        except BaseException:  # a signal handler may have raised before the release was sent
            if entry is not None and entry.claim_release(releaser):
                entry.lease._release_in_background()  # noqa: SLF001 - package-private
            raise

    def _find_for_release(self) -> Entry[Lease]:
        entries = self._stack.list_releasable()
        if own := [entry for entry in entries if entry.task_id == current_task_id()]:
            return own[-1]
        if not entries:
            raise LockMisused("nothing was acquired through this object, so there is nothing to release")
        # We cannot tell whose work has finished, so never free more units than that work could have held.
        if lost := [entry for entry in entries if not entry.lease.held]:
            return lost[-1]
        if len({entry.lease.resources[0].count for entry in entries}) > 1:
            raise LockMisused(
                f"others hold different numbers of units of {self!r}, so it is unclear which to release; "
                "call release() on the lease that acquire() returned"
            )
        return entries[-1]

    def __enter__(self) -> Lease:
        """Acquire one unit, waiting in the queue if necessary."""
        return self._unit_lock._begin(*current_statement())  # noqa: SLF001 - package-private

    def _end(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        this: WithStatement,
    ) -> None:
        """Release the unit.

        Raises:
            LeaseLost: the lease was lost inside the block.
            LockMisused: this was called outside a `with` statement and the lease is ambiguous; none is released.
        """
        self._unit_lock._end(exc_type, error, traceback, this)  # noqa: SLF001 - package-private

    __exit__ = pass_statement(_end)
