# Generated from client/aio/recipes/reentrant_lock.py by tools/make_blocking.py: edit that file, then run `make format`.
"""A reentrant lock."""

from collections.abc import Callable
from types import TracebackType
from typing import Any, Literal, TypeVar, overload

from ...durations import Duration
from ...errors import AcquireTimeout
from ...resources import Name
from ...runtime.with_statement import CallSite, WithStatement
from ...shared import task_leases
from ...shared.acquire_options import AcquireOptions, parse_acquire_options
from ...shared.connection import to_deadline
from ...shared.lease import was_released
from ...shared.recipes import Entry, LeaseStack, check_name_and_ttl, parse_blocking
from ...shared.waiting import Wait
from ..base_lock import BaseLock
from ..lease import Lease
from ..lease_client import LeaseClient
from ..lock import check_nesting, decorate
from ..task_id import current_task_id

F = TypeVar("F", bound=Callable[..., Any])


class ReentrantLock(BaseLock):
    """A lock that can be acquired again by the thread that holds it.

    Nested acquisitions return the same lease immediately, and only the outermost release ends it. Reentrancy applies
    only to acquisitions made through the same object; a block that would wait forever for another one raises
    LockMisused.

    `timeout` limits the wait of a `with` statement or a decorated call, which then raises AcquireTimeout. It is
    also the default for `acquire`.

    >>> lock = client.reentrant_lock("ledger")
    >>> with lock as outer, lock as inner:
    ...     print(inner is outer, inner.held)
    True True
    >>> print(outer.held)
    False
    """

    _timeout: Duration | None = None  # for locks that an older release pickled

    def __init__(
        self, client: LeaseClient, name: Name, *, ttl: Duration | None = 30.0, timeout: Duration | None = None
    ) -> None:
        check_name_and_ttl(name, ttl)
        parse_acquire_options(name, ttl, timeout, allow_async=False)  # so that an invalid timeout fails here
        self._client = client._ref()  # noqa: SLF001 - package-private
        self._name, self._ttl, self._timeout = name, ttl, timeout
        self._stack: LeaseStack[Lease] = LeaseStack(is_released=was_released)

    def __getstate__(self) -> dict[str, Any]:
        """Leave the leases behind. Dask and Ray pickle a decorated function together with its lock."""
        return vars(self) | {"_stack": LeaseStack(is_released=was_released)}

    def __call__(self, function: F) -> F:
        """Decorate a function so that every call holds this lock. Decorated functions can call each other."""
        return decorate(function, self)

    @overload
    def acquire(self, blocking: Literal[True] = ..., timeout: Duration | None = ...) -> Lease: ...

    @overload
    def acquire(self, blocking: bool, timeout: Duration | None = ...) -> Lease | Literal[False]: ...  # noqa: FBT001

    def acquire(self, blocking: bool = True, timeout: Duration | None = -1) -> Lease | Literal[False]:  # noqa: FBT001, FBT002
        """Return the lease if this thread already holds it. Otherwise wait for it in the queue.

        As in `threading`, `acquire(False)` returns False instead of waiting.
        A `timeout` of None waits forever, and -1 uses the lock's. Unlike in `threading`, one that expires raises
        AcquireTimeout.

        Call `release` once for each `acquire`. Releasing the lease itself, directly or with `with`, ends it
        immediately regardless of the nesting depth.

        Raises:
            LeaseLost: this thread acquired the lease earlier and has lost it, so the outer block is unprotected too.
        """
        timeout = parse_blocking(blocking=blocking, timeout=self._timeout if blocking and timeout == -1 else timeout)
        try:
            return self._enter(timeout if blocking else 0)
        except AcquireTimeout as error:
            if blocking or error.indefinite:
                raise
            return False

    def release(self, *, timeout: Duration | None = None) -> bool:
        """Undo one `acquire`. Return True if this released the lease.

        Raises:
            LockMisused: this thread has not acquired the lock.
        """
        if timeout is not None:
            to_deadline(timeout)  # an invalid argument must not release anything
        entry = self._stack.last_unscoped(current_task_id())
        try:
            return self._stack.leave(entry) and entry.lease.release(timeout=timeout)
        except BaseException:
            if self._stack.leave(entry):
                entry.lease._release_in_background()  # noqa: SLF001 - package-private
            raise

    def _enter_statement(self, statement: WithStatement, call_site: CallSite) -> Lease:
        return self._enter(self._timeout, statement, call_site)

    def _exit_statement(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        statement: WithStatement,
    ) -> None:
        """Exit one level of nesting. Only the outermost exit releases the lease.

        Raises:
            LeaseLost: the lease was lost inside the block.
        """
        entry: Entry[Lease] | None = statement.entry
        try:
            entry = entry or self._stack.last_scoped(current_task_id())
            if self._stack.leave(entry):
                entry.lease.__exit__(exc_type, error, traceback)
        except BaseException:  # a signal handler may have raised before the release was sent
            entry = entry or self._stack.last_scoped(current_task_id())
            if self._stack.leave(entry):
                entry.lease._release_in_background()  # noqa: SLF001 - package-private
            raise
        finally:
            statement.entry = None

    def _enter(
        self, timeout: Duration | None, statement: WithStatement | None = None, call_site: CallSite | None = None
    ) -> Lease:
        entries: list[Entry[Lease]] = []
        outermost = False

        def push(lease: Lease) -> None:
            entries.append(Entry(current_task_id(), lease, scoped=statement is not None, call_site=call_site))
            self._stack.add(entries[0])
            if statement is not None:
                statement.entry = entries[0]
                task_leases.register(entries[0].task_id, entries[0])
                if outermost:
                    lease._connection.release_on_collect(entries[0], lease._record)  # noqa: SLF001 - package-private

        try:
            lease = self._stack.top(current_task_id())
            outermost = lease is None
            if lease is None:
                options: AcquireOptions[Lease] = parse_acquire_options(
                    self._name, self._ttl, timeout, allow_async=False
                )
                client = self._client.get()
                wait = Wait(enclosing=check_nesting(self._client, client, options, scoped=statement is not None))
                lease = client._acquire(options, on_acquired=push, wait=wait)  # noqa: SLF001 - package-private
            else:
                lease.check()
                push(lease)
        except BaseException:
            for entry in entries:
                entry.exited = True
            raise
        else:  # no calls follow, so a signal handler cannot raise and leak the lease
            return lease
