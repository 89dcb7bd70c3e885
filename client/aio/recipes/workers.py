"""Distributes named tasks among workers, so that each is held by one worker at a time."""

from __future__ import annotations

import time
from collections.abc import Iterable
from types import TracebackType
from typing import Self

from ...durations import Duration
from ...resources import Name
from ...shared.recipes import TASK_RETRY_INTERVAL_S, Deadline, TaskAllocator, check_ttl
from ..lease import Lease
from ..lease_client import LeaseClient
from .task_batch import TaskBatch
from .watching import wake_only_for


class Workers:
    """Takes up to `capacity` of the named tasks, and leaves the rest to other workers that use the same names.

    The worker concurrently tries to acquire all tasks that might be free, and immediately releases any grants beyond
    its capacity. Iterating yields the lease of each task it wins. Iteration blocks while the worker is at
    capacity, and resumes when this or another worker releases or loses a lease. Only one caller at a time should
    take tasks from a worker.

    Based on an example from YDB.

    >>> async def example(client):
    ...     async with client.workers([f"job-{number}" for number in range(10)], capacity=4) as workers:
    ...         leases = [await anext(workers) for _ in range(4)]
    ...         print(len({lease.name for lease in leases}), await workers.take(timeout=0))
    ...     print([lease.held for lease in leases])
    >>> run(example)
    4 None
    [False, False, False, False]
    """

    def __init__(
        self, client: LeaseClient, names: Iterable[Name], capacity: int, *, ttl: Duration | None = 30.0
    ) -> None:
        check_ttl(ttl)
        self._allocator: TaskAllocator[Lease] = TaskAllocator(names, capacity)
        self._batch = TaskBatch(client, self._allocator, ttl)
        self._watch = wake_only_for(client.watch((), below=True), is_wanted=self._allocator.may_free_task)
        self._started = False

    @property
    def held(self) -> list[Lease]:
        """The leases of the tasks that this worker currently holds."""
        return [lease for lease in self._allocator.held if lease.held]

    async def take(self, timeout: Duration | None = None) -> Lease | None:
        """Return the lease of the next task this worker wins, or None on timeout or after `close`.

        Raises:
            Unavailable, ServiceBusy: see `Client.acquire`. The call can be retried.
        """
        deadline = Deadline(time.monotonic, timeout)
        if not self._started:
            await self._watch.__aenter__()
            self._started = True
        rescan = Deadline(time.monotonic, TASK_RETRY_INTERVAL_S)
        while not self._is_closed():
            self._allocator.prune()
            await self._batch.try_acquire(self._allocator.pop_candidates())
            if self._is_closed():
                break
            self._allocator.prune()  # a grant can expire while the batch's other requests wait out an outage
            if self._allocator.won:
                return self._allocator.won.popleft()
            event = await self._watch.next(
                timeout=deadline.remaining_at_most(rescan.remaining_at_most(TASK_RETRY_INTERVAL_S))
            )
            if event is not None:
                self._allocator.handle_event(event)
            elif deadline.expired:
                return None
            if rescan.expired:
                self._allocator.handle_event(None)
                rescan = Deadline(time.monotonic, TASK_RETRY_INTERVAL_S)
        await self._batch.release_all()  # including grants that arrived after `close`
        return None

    def _is_closed(self) -> bool:
        return self._watch.closed

    async def close(self) -> None:
        """Release all tasks and wake any pending `take`."""
        try:
            await self._watch.close()
        finally:
            await self._batch.release_all()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Lease:
        """Wait for the next task. Iteration stops only when the worker is closed."""
        lease = await self.take()
        if lease is None:
            raise StopAsyncIteration
        return lease

    async def __aenter__(self) -> Self:
        self._batch.guard_exit()
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()
