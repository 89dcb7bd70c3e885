"""A reentrant lock."""

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Literal, overload

from ..durations import Duration
from ..errors import AcquireTimeout, LockMisused
from ..resources import format_resources
from ..runtime.with_statement import CallSite, WithStatement
from ..shared import reentry, task_leases
from ..shared.acquire_options import AcquireOptions
from ..shared.client_ref import ClientRef
from ..shared.connection import to_deadline
from ..shared.decorators.functions import check_placeholders
from ..shared.holds import Hold
from .base_lock import BaseLock
from .lease import Lease
from .lease_client import LeaseClient
from .lock import decorate, grant, make_block_error
from .task_id import current_task_id


class NestingLock(BaseLock):
    """What a `ReentrantLock` does, once its options have been validated."""

    def __init__(self, client: ClientRef[LeaseClient], options: AcquireOptions[Lease]) -> None:
        super().__init__()
        self._client, self._options = client, options

    def __repr__(self) -> str:
        return f"<ReentrantLock {format_resources(self._options.resources)}>"

    def __call__[F: Callable[..., Awaitable[Any]]](self, function: F) -> F:
        """Decorate a function so that every call holds this lock. Decorated functions can call each other."""
        check_placeholders(function, [self._options.resources[0].path])
        return decorate(function, self)

    @overload
    async def acquire(self, blocking: Literal[True] = ..., timeout: Duration | None = ...) -> Lease: ...

    @overload
    async def acquire(self, blocking: bool, timeout: Duration | None = ...) -> Lease | Literal[False]: ...  # noqa: FBT001

    async def acquire(self, blocking: bool = True, timeout: Duration | None = -1) -> Lease | Literal[False]:  # noqa: FBT001, FBT002
        """Return the lease if this task already holds it. Otherwise wait for it in the queue.

        As in `threading`, `acquire(False)` returns False instead of waiting.
        A `timeout` of None waits forever, and -1 uses the lock's. Unlike in `threading`, one that expires raises
        AcquireTimeout.

        Call `release` once for each `acquire`. Releasing the lease itself, directly or with `async with`, ends it
        immediately regardless of the nesting depth.

        Raises:
            LeaseLost: this task acquired the lease earlier and has lost it, so the outer block is unprotected too.
        """
        options = self._options.with_timeout(blocking=blocking, timeout=timeout)
        try:
            return await self._enter(options)
        except AcquireTimeout as error:
            if blocking or error.indefinite:
                raise
            return False

    async def release(self, *, timeout: Duration | None = None) -> bool:
        """Undo one `acquire`. Return True if this released the lease. A lost lease returns False instead of raising.

        Raises:
            LockMisused: this task has not acquired the lock, holds it only through a block, or has passed its lease
                to another caller's block.
        """
        if timeout is not None:
            to_deadline(timeout)  # an invalid argument must not release anything
        hold = self._holds.find_own(current_task_id(), lambda hold: not hold.scoped)
        if hold is None:
            raise LockMisused("nothing to release: no lease was acquired through this object")
        if hold.is_in_block_of_another(current_task_id):
            raise make_block_error(self)
        if reentry.is_foreign(hold.outermost or hold):
            raise LockMisused("nothing to release: another task of this thread has acquired the lock")
        try:
            return self._leave(hold) and await hold.lease.release(timeout=timeout)
        except BaseException:
            self._abandon(hold)
            raise

    async def _enter_statement(self, statement: WithStatement, call_site: CallSite) -> Lease:
        return await self._enter(self._options, statement, call_site)

    async def _exit_statement(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        statement: WithStatement,
    ) -> None:
        """Exit one level of nesting. Only the outermost exit releases the lease."""
        try:
            hold = self._find_for_exit(statement)
            if self._leave(hold):
                await hold.lease.__aexit__(exc_type, error, traceback)
        except BaseException as failure:  # a signal handler may have raised before the release was sent
            if statement.entry is not None or not isinstance(failure, LockMisused):
                self._abandon(self._find_for_exit(statement))
            raise
        finally:
            statement.entry = None

    def _find_for_exit(self, statement: WithStatement) -> Hold[Lease]:
        return self._holds.find_for_exit(statement, current_task_id, self._options.resources)

    def _leave(self, hold: Hold[Lease]) -> bool:
        """End one level of nesting. Return whether it was the last one."""
        hold.exited = True
        return hold.granted and not self._holds.find_own(hold.task_id, lambda other: other.lease is hold.lease)

    def _abandon(self, hold: Hold[Lease]) -> None:
        if self._leave(hold):
            hold.lease._release_in_background()

    async def _enter(
        self, options: AcquireOptions[Lease], statement: WithStatement | None = None, call_site: CallSite | None = None
    ) -> Lease:
        hold: Hold[Lease] = Hold(current_task_id(), call_site, manual=statement is not None and statement.manual)
        outer = self._holds.find_own(hold.task_id)

        def push(lease: Lease) -> None:
            if outer:
                hold.grant(lease)
            else:
                grant(hold, lease)
            self._holds.add(hold)
            if statement is not None:
                statement.entry = hold
                task_leases.register(hold.task_id, hold, call_site)

        try:
            if outer:
                hold.outermost = outer.outermost or outer
                reentry.refuse_stranger(hold.outermost, may_wait=options.wait_ms != 0)
                lease = outer.lease
                lease.check()
                push(lease)
            else:
                reentry.note_owner(hold)
                lease = await self._client.get()._acquire(options, on_acquired=push)
        except BaseException:
            hold.exited = True
            raise
        else:  # no calls follow, so a signal handler cannot raise and leak the lease
            return lease
