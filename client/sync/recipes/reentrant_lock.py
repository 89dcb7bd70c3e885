# Generated from client/aio/recipes/reentrant_lock.py by tools/make_blocking.py: edit that file, then run `make format`.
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
    """A lock that a thread that holds it enters again at once, with the same lease. The last exit releases the lease.

    >>> lock = client.reentrant_lock("ledger")
    >>> with lock as outer, lock as inner:
    ...     print(inner is outer, inner.held)
    True True
    >>> print(outer.held)
    False
    """

    def __init__(self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0) -> None:
        """Make a lock; only what goes through this object can enter again."""
        checked(name, ttl)
        self._client = client
        self._name, self._ttl = name, ttl
        self._stack: LeaseStack[Lease] = LeaseStack(is_released=gone)

    def acquire(self, *, timeout: Duration | None = None) -> Lease:
        """Return the lease that this thread holds, or wait in the queue for it.

        Call `release` once for each `acquire`. The lease's own `with` or `release` ends it at once, however often
        this thread has acquired it.

        Raises:
            LeaseLost: this thread had acquired it and has lost it, so the outer body runs without it, too.
        """
        return self._enter(timeout)

    def release(self) -> bool:
        """Undo one `acquire`; True if that released the lease.

        Raises:
            BadRequest: this thread has not acquired it.
        """
        entry = self._stack.acquired(current_task_id())
        try:
            return self._stack.leave(entry) and entry.lease.release()
        except BaseException:
            if self._stack.leave(entry):
                entry.lease._give_back()  # noqa: SLF001 - a part of the client
            raise

    def __enter__(self) -> Lease:
        """Acquire."""
        this, _ = entering()
        return self._enter(None, this)

    def _end(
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
                entry.lease.__exit__(kind, error, trace)
        except BaseException:  # it may come from a signal handler, before anything was done
            entry = entry or self._stack.entered(current_task_id())
            if self._stack.leave(entry):
                entry.lease._give_back()  # noqa: SLF001 - a part of the client
            raise
        finally:
            this.begun = None

    __exit__ = for_each_with(_end)

    def _enter(self, timeout: Duration | None, this: With | None = None) -> Lease:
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
                options: AcquireOptions[Lease] = acquire_options(self._name, self._ttl, timeout, awaited=False)
                lease = self._client._acquire(options, on_acquired=keep)  # noqa: SLF001 - a part of the client
            else:
                lease.check()
                keep(lease)
        except BaseException:
            for entry in entries:
                entry.left = True
            raise
        else:  # nothing is called after this, so no signal handler can run in between
            return lease
