"""Workers that share out many tasks, each task held by one of them."""

import asyncio
import functools
import time
from collections.abc import Iterable
from types import TracebackType
from typing import Self

from ...durations import Duration
from ...resources import Name
from ...shared.recipes import TRY_AGAIN_S, Deadline, Share, check_ttl
from ..lease import Lease
from ..lease_client import LeaseClient


class Workers:
    """Takes up to `capacity` of the named tasks, and leaves the others to other workers.

    It tries all tasks that may be free at the same time, and releases at once what is granted beyond the capacity.
    Iterating yields the lease of each task that it has won, waits while it has no capacity left, and continues when a
    lease was released or lost, here or elsewhere. One asyncio task takes them. (After YDB's example.)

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
        """Share these tasks with all workers that name them."""
        check_ttl(ttl)
        self._client = client
        self._ttl = ttl
        self._share: Share[Lease] = Share(names, capacity)
        self._watch = client.watch((), below=True)
        self._begun = False

    @property
    def held(self) -> list[Lease]:
        """The leases of the tasks that this worker has."""
        return [lease for lease in self._share.held if lease.held]

    async def take(self, timeout: Duration | None = None) -> Lease | None:  # noqa: ASYNC109
        """Return the lease of the next task that this worker wins; None if there is none in time, or after `close`.

        Raises:
            Unavailable, ServiceBusy: as `Client.acquire`; ask again.
        """
        deadline = Deadline(time.monotonic, timeout)
        if not self._begun:
            await self._watch.__aenter__()
            self._begun = True
        again = Deadline(time.monotonic, TRY_AGAIN_S)
        while not self._is_closed():
            self._share.prune()
            await self._try(self._share.to_try())
            if self._is_closed():
                break
            if self._share.won:
                return self._share.won.popleft()
            told = await self._watch.next(timeout=deadline.left_at_most(again.left_at_most(TRY_AGAIN_S)))
            if told is not None:
                self._share.told(told)
            elif deadline.over:
                return None
            if again.over:
                self._share.told(None)
                again = Deadline(time.monotonic, TRY_AGAIN_S)
        await _release_all(self._share.held)  # also what was granted after `close` had looked
        return None

    def _is_closed(self) -> bool:
        return self._watch.closed

    async def _try(self, names: list[Name]) -> None:
        if not names:
            return
        tries = [asyncio.ensure_future(self._client.try_acquire(name, self._ttl)) for name in names]
        try:
            await asyncio.wait(tries)
        except BaseException:  # such as a cancellation
            for one in tries:
                one.cancel()
            await _release_all(_granted(tries))
            raise
        got = _granted(tries)
        await _release_all(self._share.take(got))
        failed = [error for one in tries if (error := one.exception())]
        if failed:
            self._share.told(None)  # tasks without an answer are tried again
            if not got:
                raise failed[0]

    async def close(self) -> None:
        """Release all tasks at once, and end any wait for one."""
        try:
            await self._watch.close()
        finally:
            await _release_all(self._share.held)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Lease:
        """Wait for the next task; it ends only by `close`."""
        lease = await self.take()
        if lease is None:
            raise StopAsyncIteration
        return lease

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release all tasks."""
        await self.close()


def _granted(tries: Iterable["asyncio.Future[Lease | None]"]) -> list[Lease]:
    done = [one for one in tries if one.done() and not one.cancelled() and one.exception() is None]
    return [lease for one in done if (lease := one.result()) is not None]


async def _release_all(leases: Iterable[Lease]) -> None:
    """Begin all releases before waiting for the first, so that a cancellation cannot prevent one."""
    loop = asyncio.get_running_loop()
    answers: list[asyncio.Future[object]] = []
    for lease in list(leases):
        answers.append(loop.create_future())
        lease._begin_release(on_done=functools.partial(_set, answers[-1]))  # noqa: SLF001 - internal to the client
    if answers:
        # without an answer, the client keeps trying in the background, or the lease ends by itself
        await asyncio.wait(answers)


def _set(answer: "asyncio.Future[object]", value: object) -> None:
    if not answer.done():
        answer.set_result(value)
