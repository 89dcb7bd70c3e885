"""A lock that its holder can enter again."""

from types import TracebackType

from ...durations import Duration
from ...resources import Name
from ...shared.acquire_options import AcquireOptions, acquire_options
from ...shared.lease import gone
from ...shared.recipes import Entry, LeaseStack, checked
from ...shared.with_statement import With, entering, for_each_with
from ..lease import Lease
from ..lease_client import LeaseClient
from ..task_id import current_task_id


class ReentrantLock:
    """A lock that a task that holds it enters again at once, with the same lease. The last exit releases the lease.

    >>> async def example(client):
    ...     lock = client.reentrant_lock("ledger")
    ...     async with lock as outer, lock as inner:
    ...         print(inner is outer, inner.held)
    ...     print(outer.held)
    >>> run(example)
    True True
    False
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        """Make a lock; only what goes through this object can enter again."""
        checked(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl
        self._stack: LeaseStack[Lease] = LeaseStack(is_released=gone)

    async def acquire(self, *, timeout: Duration | None = None) -> Lease:  # noqa: ASYNC109 - the service is told of it
        """Return the lease that this task holds, or wait in the queue for it.

        Call `release` once for each `acquire`. The lease's own `async with` or `release` ends it at once, however often
        this task has acquired it.

        Raises:
            LeaseLost: this task had acquired it and has lost it, so the outer body runs without it, too.
        """
        return await self._enter(timeout)

    async def release(self) -> bool:
        """Undo one `acquire`; True if that released the lease.

        Raises:
            BadRequest: this task has not acquired it.
        """
        entry = self._stack.acquired(current_task_id())
        try:
            return self._stack.leave(entry) and await entry.lease.release()
        except BaseException:
            if self._stack.leave(entry):
                entry.lease._give_back()  # noqa: SLF001 - a part of the client
            raise

    async def __aenter__(self) -> Lease:
        """Acquire."""
        this, _ = entering()
        return await self._enter(None, this)

    async def _end(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, this: With
    ) -> None:
        """Leave; only the last exit releases the lease.

        Raises:
            LeaseLost: it was lost while the body ran.
        """
        entry: Entry[Lease] | None = this.begun
        try:
            entry = entry or self._stack.entered(current_task_id())
            if self._stack.leave(entry):
                await entry.lease.__aexit__(kind, error, trace)
        except BaseException:  # it may come from a signal handler, before anything was done
            entry = entry or self._stack.entered(current_task_id())
            if self._stack.leave(entry):
                entry.lease._give_back()  # noqa: SLF001 - a part of the client
            raise
        finally:
            this.begun = None

    __aexit__ = for_each_with(_end)

    async def _enter(self, timeout: Duration | None, this: With | None = None) -> Lease:  # noqa: ASYNC109
        entries: list[Entry[Lease]] = []
        outermost = False

        def keep(lease: Lease) -> None:
            entries.append(Entry(current_task_id(), lease, scoped=this is not None))
            self._stack.add(entries[0])
            if this is not None:
                this.begun = entries[0]
                if outermost:
                    self._client._connection.release_with(entries[0], lease._record)  # noqa: SLF001 - parts of the client

        try:
            lease = self._stack.top(current_task_id())
            outermost = lease is None
            if lease is None:
                options: AcquireOptions[Lease] = acquire_options(self._name, self._ttl, timeout, awaited=True)
                lease = await self._client._acquire(options, on_acquired=keep)  # noqa: SLF001 - a part of the client
            else:
                lease.check()
                keep(lease)
        except BaseException:
            for entry in entries:
                entry.left = True
            raise
        else:  # nothing is called after this, so no signal handler can run in between
            return lease
