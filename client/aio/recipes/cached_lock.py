"""A lock that keeps one lease across many blocks."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Final, cast

from ....core.wire.commands import FOREVER
from ... import frameworks
from ...clock import now_ms
from ...durations import Duration, to_milliseconds
from ...errors import AcquireTimeout, LockMisused, Unavailable
from ...resources import Name, format_resources
from ...runtime.task_ids import refer_to_thread
from ...runtime.with_statement import CallSite, WithStatement
from ...sansio.extensions.lease_cache import LeaseCache, Turn
from ...shared import task_leases
from ...shared.acquire_options import AcquireOptions, parse_acquire_options, pick_options
from ...shared.arguments import check_name_and_ttl
from ...shared.decorators.functions import check_placeholders
from ...shared.engine.loss_log import warn_about_collection
from ...shared.holds import Hold
from ...shared.lease import was_released
from ..base_lock import BaseLock
from ..lease import Lease
from ..lease_client import LeaseClient
from ..lock import decorate
from ..task_id import current_task_id

WAIT_SLICE_MS: Final = 1_000
"""How often a caller that waits for its turn checks that the client is still usable."""


class _Block(Hold[Lease], Turn):
    """One execution of an `async with` statement."""

    def __init__(self, cache: LeaseCache[Lease], call_site: CallSite, *, manual: bool) -> None:
        super().__init__(current_task_id(), call_site, manual=manual)
        self.wake = None
        self.cache = cache
        self.owner: object = None  # aborts the block if it can no longer be exited

    def is_running_in(self, task_id: int) -> bool:
        """Return whether the caller is inside this block. One that it merely entered may be exited from elsewhere."""
        return self.task_id == task_id and self.call_site is not None and WithStatement.is_on_stack(self.call_site)

    def leave(self, *, failed: bool) -> None:
        if self.manual and self.is_active:
            self.lease._raw_record.handle = None
        self.exited = True
        self.cache.leave(self, now_ms(), failed=failed)
        self.owner = None

    def abort(self) -> None:
        self.leave(failed=True)

    def on_collected(self, _reference: object) -> None:
        was_held = self.is_active and self.lease.held
        self.abort()
        if was_held:  # the collector may have interrupted a log handler
            self.lease._connection.run_soon(partial(warn_about_collection, self.lease.path))


def _make_handle(lease: Lease, handle: Lease | None) -> Lease:
    """Return an alias that shows when the program has dropped a lease. The cache keeps the original alive."""
    if handle is None or vars(handle) is not vars(lease):
        handle = object.__new__(Lease)
        handle.__dict__ = vars(lease)
    handle._warn_if_dropped()
    return handle


class CachedLock(BaseLock):
    """An exclusive lock that keeps its lease between blocks, so that most blocks need no request.

    Use it with `async with`, or as a decorator. Blocks run one at a time and in order of arrival, and all of a client's
    cached locks with the same name, `ttl`, `idle` and `tenure` share the lease. It is not reentrant, and deadlock
    detection ignores it.

    Consecutive blocks share a fencing token, unless one ends with an exception or is cancelled. The name stays held
    between blocks, so `try_lock` finds it taken, even in the same process. A process that dies between blocks keeps the
    lock until its lease ends.

    So that other processes get their turn, an unused lease is released after `idle` seconds, and new blocks reuse a
    lease for at most `tenure` seconds. Both times shrink when someone waits (docs/internals/mechanisms.md#contention).

    >>> async def example(client):
    ...     lock = client.cached_lock("tenant-7", idle=20, tenure=20)
    ...     async with lock as first:
    ...         print(first.held)
    ...     async with lock as second:
    ...         print(second.token == first.token)
    >>> run(example)
    True
    True
    """

    _advice_as_name = "it is already a lock, so use it in `async with`"

    def __init__(
        self,
        client: LeaseClient,
        name: Name,
        *,
        ttl: Duration | None = 30.0,
        timeout: Duration | None = None,
        idle: Duration = 0.25,
        tenure: Duration = 1.0,
        guards_rows: bool = True,
    ) -> None:
        """Define the lock without acquiring it.

        Args:
            client: the client that holds the lease.
            name: the name or path to lock.
            ttl: as in `Client.acquire`. A block starts only while more than a third of it remains.
            timeout: how long a block waits for local and remote holders together. None waits forever.
            idle: how long an unused lease is kept. It is released at once if someone else starts to wait.
            tenure: for how long after its grant a lease serves new blocks. While someone else is waiting, this is at
                most 50 ms. A running block is never interrupted.
            guards_rows: see `lessor.aio.lock`.
        """
        check_name_and_ttl(name, ttl)
        options: AcquireOptions[Lease] = parse_acquire_options(name, allow_async=True, **pick_options(locals()))
        super().__init__()
        self._client = client._ref()
        self._options = replace(options, outlives_task=True)
        self._idle_ms, self._tenure_ms = to_milliseconds(idle, "idle"), to_milliseconds(tenure, "tenure")
        self._key = (options.resources[0].path, options.ttl_ms, self._idle_ms, self._tenure_ms)

    def __repr__(self) -> str:
        return f"<CachedLock {self._name}>"

    def __call__[F: Callable[..., Awaitable[Any]]](self, function: F) -> F:
        """Decorate a function so that every call holds this lock."""
        check_placeholders(function, [self._options.resources[0].path])
        return decorate(function, self)

    @property
    def _name(self) -> str:
        return format_resources(self._options.resources)

    async def _enter_statement(self, statement: WithStatement, call_site: CallSite) -> Lease:
        client = self._client.get()
        connection = client._connection
        protocol = connection.ensure_running()
        cache: LeaseCache[Lease] | None = protocol.lease_caches.get(self._key)
        if cache is None:  # if two threads each create one, the service still lets only one hold the lease
            cache = LeaseCache(protocol, idle_ms=self._idle_ms, tenure_ms=self._tenure_ms, run_soon=connection.run_soon)
            cache = protocol.lease_caches.setdefault(self._key, cache)
        block, start_ms = _Block(cache, call_site, manual=statement.manual), now_ms()
        try:
            if not statement.manual:  # an interruption can skip the block's exit
                block.owner = connection.call_on_collect(statement, block.on_collected)
            cache.join(block)
            waited = cache.first is not block
            if waited:
                await self._wait_for_turn(client, block, start_ms)
            lease = cache.reuse(now_ms())
            if lease is None or was_released(lease):
                lease = await self._replace_lease(client, cache, start_ms, waited=waited)
            lease._raw_record.acquirer = refer_to_thread()  # an earlier block may have acquired it
            lease._raw_record.set_in_use(True)
            lease._guards = frameworks.checks.guard(lease) if self._options.guards_rows else ()
            block.grant(lease)
            statement.entry = block
            task_leases.register(block.task_id, block, call_site)
            if statement.manual:  # any other block is found through its statement
                self._holds.add(block)
                lease = self._holds.handle = _make_handle(lease, self._holds.handle)
        except BaseException:
            block.abort()
            raise
        else:  # no calls follow, so a signal handler cannot raise and leak the turn
            return lease

    async def _exit_statement(
        self,
        _exc_type: type[BaseException] | None,
        error: BaseException | None,
        _traceback: TracebackType | None,
        statement: WithStatement,
    ) -> None:
        """End the block, and pass the lease on or keep it.

        Raises:
            LeaseLost: the lease was lost inside the block.
            LockMisused: this was called directly, and the lock has not been entered.
        """
        try:
            block = self._find_for_exit(statement)
            lease = block.lease
            lost, _ = lease._prepare_release("the `with` block ended")
            # The next block may start now, as after a release.
            misuse = lease._check_release()
            lease._raw_record.acquirer = None  # nothing works under it until the next block
            block.leave(failed=error is not None or lease._raw_record.ending.is_postponed)
        except BaseException as failure:  # a signal handler may have raised before the next turn was woken
            if statement.entry is not None or not isinstance(failure, LockMisused):
                self._find_for_exit(statement).abort()
            raise
        finally:
            statement.entry = None
        if (problem := lost or misuse) is not None and error is None:
            raise problem

    def _find_for_exit(self, statement: WithStatement) -> _Block:
        return cast("_Block", self._holds.find_for_exit(statement, current_task_id, self._options.resources))

    async def _wait_for_turn(self, client: LeaseClient, block: _Block, start_ms: int) -> None:
        cache, connection, wait_ms = block.cache, client._connection, self._options.wait_ms
        first = cache.first
        if isinstance(first, _Block) and first is not block and first.is_running_in(block.task_id):
            raise LockMisused(f"{self._name} is already held by the caller; a cached lock cannot be nested")
        client._check_nesting(self._options)  # the blocks ahead may be waiting for the caller
        latch = connection.make_latch()
        block.wake = latch.open
        while cache.first is not block:
            remaining_ms = start_ms + wait_ms - now_ms()
            if remaining_ms <= 0:
                raise AcquireTimeout(f"{self._name} was not granted in time: it is in use in this process")
            await latch.wait_open(min(remaining_ms, WAIT_SLICE_MS) / 1000)
            if connection.ensure_running() is not cache.protocol:  # a fork copies waiting greenlets
                raise Unavailable(f"this process was forked while it was waiting for {self._name}", indefinite=False)

    async def _replace_lease(
        self, client: LeaseClient, cache: LeaseCache[Lease], start_ms: int, *, waited: bool
    ) -> Lease:
        """Release the cached lease, and queue for a new one behind any other waiters."""

        def keep(lease: Lease) -> None:
            cache.keep(lease, lease._record, now_ms())

        options, deadline_ms = self._options, start_ms + self._options.wait_ms
        cache.discard()
        if options.wait_ms not in (0, FOREVER):
            options = replace(options, wait_ms=max(1, deadline_ms - now_ms()))
        try:
            return await client._acquire(options, on_acquired=keep)
        except Unavailable as error:
            if not waited or now_ms() < deadline_ms:
                raise
            # Local blocks may have used up nearly all of the time, so do not blame the service.
            raise AcquireTimeout(f"{self._name} was not granted in time", indefinite=error.indefinite) from error
