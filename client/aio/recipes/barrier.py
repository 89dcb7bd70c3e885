"""Barriers: parties that wait for each other, to begin or to end together."""

import time
from types import TracebackType
from typing import Self

from ...durations import Duration
from ...errors import AcquireTimeout, Unavailable
from ...resources import Name, read
from ...shared.recipes import (
    LEAVE_S,
    LOOK_S,
    Deadline,
    arrived,
    check_count,
    checked,
    may_open,
    under,
)
from ..lease import Lease
from ..lease_client import LeaseClient


class Barrier:
    """Makes each party wait until all have come, and then lets them all go on. It can be used again and again.

    A party that dies while it waits counts as present until its lease expires. Nothing is left in the service once all
    have gone. If the last one gave up while the service did not answer, the next round clears up.

    >>> async def example(client):
    ...     barrier = client.barrier("loaded", 2)
    ...     print(sorted(await asyncio.gather(barrier.wait(), barrier.wait())))
    >>> run(example)
    [0, 1]
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        """Make a barrier for this many parties; all of them must give the same number."""
        self._client = client
        self._parties = check_count("the parties of a barrier are", parties)
        self._ttl = ttl
        self._gate, self._here = under(name, "gate"), under(name, "here")
        checked(self._gate, ttl)

    async def wait(self, timeout: Duration | None = None) -> int:  # noqa: ASYNC109
        """Wait until all have come; return how many had come before.

        Raises:
            AcquireTimeout: not all came in time; this party no longer counts as present.
            LeaseLost: the service has not heard from this party for too long, and does not count it.
        """
        deadline = Deadline(time.monotonic, timeout)
        async with await self._client.acquire(read(*self._here), self._ttl, timeout=timeout) as place:
            async with self._client.lock(self._gate, self._ttl, timeout=deadline.left()) as gate:
                round_ = (await self._client.read_register(self._gate)).data or str(gate.token).encode()
                before = await self._arrived(round_)
                if not before:  # the first party of a round writes down which round it is; the last one erases that
                    await gate.write(round_)
                since = await self._client.revision()
                await place.update(round_)
                if before + 1 >= self._parties:
                    await gate.erase()
                    return before
            await self._wait_for(round_, place, since, deadline)
        return before

    async def _wait_for(self, round_: bytes, place: Lease, since: int, deadline: Deadline) -> None:
        async with self._client.watch(self._gate, since=since) as watch:
            while True:
                told = await watch.next(timeout=deadline.left_at_most(LOOK_S))
                if may_open(told) and await self._opened(round_):
                    return  # if this party was not counted to the end, `with place` raises
                place.check()
                if told is None and deadline.over:
                    await self._leave(round_, place)
                    return

    async def _leave(self, round_: bytes, place: Lease) -> None:
        gate: Lease | None
        try:
            gate = await self._client.acquire(self._gate, self._ttl, timeout=LEAVE_S)
        except (AcquireTimeout, Unavailable):
            gate = await self._client.try_acquire(self._gate, self._ttl)
        if gate is None:
            opened = await self._opened(round_)
        else:
            async with gate:
                opened = await self._opened(round_)
                if not opened:
                    await place.release()
                    if not await self._arrived(round_):
                        await gate.erase()
        if opened:
            return
        # whoever holds the gate may have counted this party, and may open the gate for the others
        raise AcquireTimeout(f"not all {self._parties} parties came in time", indefinite=gate is None)

    async def _opened(self, round_: bytes) -> bool:
        return (await self._client.read_register(self._gate)).data != round_

    async def _arrived(self, round_: bytes) -> int:
        return arrived(await self._client.describe(self._here), self._here, round_)


class DoubleBarrier:
    """All parties begin together, and none goes on before all have ended. Use `async with`, or `enter` and `leave`.

    >>> async def example(client):
    ...     double = client.double_barrier("step 1", 2)
    ...     async def work():
    ...         async with double:
    ...             print("both work")
    ...     _ = await asyncio.gather(work(), work())
    >>> run(example)
    both work
    both work
    """

    def __init__(self, client: LeaseClient, name: Name, parties: int, *, ttl: Duration | None = 30.0) -> None:
        """Make a double barrier for this many parties."""
        self._begin = Barrier(client, under(name, "begin"), parties, ttl=ttl)
        self._end = Barrier(client, under(name, "end"), parties, ttl=ttl)

    async def enter(self, timeout: Duration | None = None) -> int:  # noqa: ASYNC109
        """Wait until all want to begin; as `Barrier.wait`."""
        return await self._begin.wait(timeout)

    async def leave(self, timeout: Duration | None = None) -> int:  # noqa: ASYNC109
        """Wait until all have ended; as `Barrier.wait`."""
        return await self._end.wait(timeout)

    async def __aenter__(self) -> Self:
        """Wait until all want to begin."""
        await self.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Wait until all have ended, with an error or without."""
        await self.leave()
