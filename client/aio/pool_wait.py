"""One wait of `lock_any`.

The service cannot queue a claim for any one of many names. Callers that find a pool full therefore line up for an
ordinary lock, the pool's *queue*, and only its holder watches the pool and tries names. That gives order and saves
requests. Exclusion does not depend on it, so a caller that loses its turn, or cannot have one, goes on without.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ...core import limits
from ...core.wire.commands import FOREVER, Claim
from ...core.wire.resources import OBSERVE, Resource
from ...core.wire.results import FREE_REASON, ClaimStatus
from ...transport.local.endpoint import find_directory
from ..clock import now_ms
from ..errors import AcquireCancelled, AcquireTimeout, KeyRefused, NotAllowed, ServiceBusy, Unavailable, expect
from ..sansio.acquire import RESPONSE_GRACE_MS
from ..sansio.records import DEFAULT_TERMS, AcquireResult, LeaseRecord
from ..sansio.watch import RETRY_S
from ..shared.acquire_options import AcquireOptions
from ..shared.pool import FIRST_BATCHES, Pool
from ..shared.recipes import Deadline
from ..shared.waiting import Wait
from .lease import Lease
from .lease_client import LeaseClient
from .pool_search import PoolSearch
from .watch import Watch

TURN_TTL_MS: Final = 5_000
"""How long the first waiter can hold up the others if it dies or is paused."""


class PoolWait(Wait):
    """A series of requests that `Lock.cancel` can end like a single one."""

    def __init__(
        self, client: LeaseClient, pool: Pool, options: AcquireOptions[Lease], *, on_acquired: Callable[[Lease], object]
    ) -> None:
        super().__init__()
        self._client = client
        self._connection = client._connection  # noqa: SLF001 - package-private
        self._pool = pool
        self._options = options
        self._on_acquired = on_acquired
        self._search = PoolSearch(client, pool, options)
        self._deadline = Deadline(time.monotonic, None if options.wait_ms == FOREVER else options.wait_ms / 1000)
        self._request = Wait()
        self._watch: Watch | None = None
        self._turn: LeaseRecord | None = None
        self.run_soon = self._connection.run_soon

    def cancel(self) -> None:
        self.cancelled = True
        self._request.cancel()
        self._close_watch()

    def finish(self) -> None:
        """Let the next waiter in. Repeatable."""
        self.done = True
        self._leave_queue()
        self._close_watch()

    async def run(self) -> Lease:
        """Return a lease on one name. Call `finish` afterwards, whatever happens."""
        if self._options.wait_ms:
            lease = None if await self._has_waiters() else await self._try_some()
            lease = lease or await self._wait_in_line()
        else:
            lease = await self._try_some() or await self._try_all()
        if lease is None:
            problem = "was granted in time" if self._options.wait_ms else "is free"
            raise AcquireTimeout(f"none of {self._pool} {problem}")
        return lease

    async def _wait_in_line(self) -> Lease | None:
        has_turn = await self._join_queue()
        lease = await self._try_batch(self._pool.batch_max)  # even after a timeout, since the first may be paused
        while has_turn and lease is None:
            await self._follow_pool()
            lease = await self._try_all()
            if lease is not None or self._deadline.expired:
                break
            if await self._is_blocking_parent():
                self._leave_queue()
                has_turn = await self._join_queue()
                lease = await self._try_all()
        return lease

    # --- the names ---------------------------------------------------------------------------------------------------

    async def _try_some(self) -> Lease | None:
        for count in FIRST_BATCHES:
            if lease := await self._try_batch(count):
                return lease
        return None

    async def _try_all(self) -> Lease | None:
        while self._search.candidates:
            if lease := await self._try_batch(self._pool.batch_max):
                return lease
        return None

    async def _try_batch(self, count: int) -> Lease | None:
        try:
            return await self._search.try_next(count, self._next_request(), on_acquired=self._on_acquired)
        except ServiceBusy:
            if self._turn is None:
                raise
        self._leave_queue()  # its place there may be what fills the quota
        return await self._try_batch(count)

    async def _follow_pool(self) -> None:
        watch = self._watch = self._watch or self._search.make_watch()
        self._check_not_cancelled()
        # There is only one first waiter, so it can afford a request a second.
        batches = math.ceil(len(self._pool.paths) / self._pool.batch_max)
        interval_s = math.inf if self._turn is None else batches
        try:
            await self._search.follow(watch, self._deadline, interval_s)
        except KeyRefused:
            raise
        except Unavailable:  # the watch could not start; the next claim waits out the outage, or reports it
            await self._connection.sleep(self._deadline.remaining_at_most(RETRY_S))
        self._check_not_cancelled()

    def _close_watch(self) -> None:
        if self._watch is not None:
            self._watch._close(None)  # noqa: SLF001 - it must not suspend

    # --- the queue ---------------------------------------------------------------------------------------------------

    async def _has_waiters(self) -> bool:
        """Without this check, a caller in a loop would take its name back before any waiter heard of the release."""

        def is_held(result: AcquireResult) -> bool:
            return not (isinstance(result, ClaimStatus) and result.reason == FREE_REASON)

        claim = self._make_claim(Resource(self._pool.queue, OBSERVE), ttl_ms=0, wait_ms=0)
        with suppress(NotAllowed):
            return await self._connection.acquire(claim, DEFAULT_TERMS, convert=is_held, wait=self._next_request())
        return False

    async def _join_queue(self) -> bool:
        """Wait for this caller's turn, if its key lets it queue. Return False on timeout."""

        def keep_turn(result: AcquireResult) -> None:
            self._turn = expect(result, LeaseRecord)

        self._search.candidates.add_all()
        remaining = self._deadline.remaining()
        wait_ms = FOREVER if remaining is None else max(1, round(1000 * remaining))
        ttl_ms = min(self._options.ttl_ms, TURN_TTL_MS)
        claim, wait = self._make_claim(Resource(self._pool.queue), ttl_ms=ttl_ms, wait_ms=wait_ms), self._next_request()
        wait.enclosing = self.enclosing
        try:
            with suppress(NotAllowed):
                await self._connection.acquire(claim, DEFAULT_TERMS, convert=keep_turn, wait=wait)
        except AcquireTimeout as error:
            if error.indefinite:
                raise
            return False
        return True

    def _leave_queue(self) -> None:
        if self._turn is not None:
            self._connection.release_in_background(self._turn)
            self._turn = None

    async def _is_blocking_parent(self) -> bool:
        """Return whether a claim on a path above the pool waits for this turn to end, while it blocks every name."""
        met_waiter, self._search.met_waiter = self._search.met_waiter, False
        if met_waiter and self._turn is not None:
            with suppress(Unavailable):  # the next sweep asks again
                views = await self._client._describe(self._pool.queue, self._get_response_deadline())  # noqa: SLF001 - package-private
                return True in [view.waiting and view.path != self._pool.queue for view in views]
        return False

    # --- requests ----------------------------------------------------------------------------------------------------

    def _make_claim(self, resource: Resource, *, ttl_ms: int, wait_ms: int) -> Claim:
        claim = self._client._make_claim(self._options)  # noqa: SLF001 - package-private
        return replace(claim, resources=(resource,), data=b"", ttl_ms=ttl_ms, wait_ms=wait_ms, max_hold_ms=0, chain=0)

    def _next_request(self) -> Wait:
        self._request = Wait(self._get_response_deadline())
        self._check_not_cancelled()  # only now, so that a concurrent `cancel` is either seen or finds the request
        return self._request

    def _get_response_deadline(self) -> int | None:
        """Sit out an outage for as long as a plain lock with the same timeout would."""
        remaining, grace_ms = self._deadline.remaining(), self._connection.request_timeout_ms
        if remaining is None:
            return now_ms() + limits.WAIT_MS_MAX
        if not self._options.wait_ms:
            return None
        if not find_directory(self._connection.protocol.endpoints):  # a local node may have to start first
            grace_ms = min(grace_ms, RESPONSE_GRACE_MS)
        return now_ms() + max(grace_ms, round(1000 * remaining))

    def _check_not_cancelled(self) -> None:
        if self.cancelled:
            raise AcquireCancelled(f"the wait for one of {self._pool} was cancelled")
