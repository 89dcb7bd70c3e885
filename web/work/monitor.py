"""Reads the work in the background while somebody is scraping or looking, so that no request waits for a scan."""

import asyncio
import logging
from contextlib import suppress
from typing import Final, NamedTuple

from ...client.aio.client import Client
from ...client.aio.work_reader import WorkReader
from ...client.clock import now_ms
from ...client.sansio.work.reading import Reading
from ...client.sansio.work.spreads import SpreadStatus
from ...core.errors import LessorError
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..clients import ClientPool

log = logging.getLogger("lessor.web.errors")

IDLE_S: Final = 360.0
"""How long the readings continue after the last request. That exceeds the longest usable scrape interval."""

PAUSE_MIN_S: Final = 5.0
PAUSE_MAX_S: Final = 60.0
PAUSE_PER_ITEM_S: Final = 0.03
PAUSE_PER_SHARD_S: Final = 0.003
PAUSE_PER_SLICE_S: Final = 2.0
"""About 100 times what the leader spends on each job, spread or replica, on each shard, and on each slice of claims.

The duration of a reading would be a poor measure of its cost, because it includes the network and every stall.
"""

READING_MAX_S: Final = 60.0
"""A reading that takes longer is cut short, and says that it is incomplete."""

NO_READING: Final = Reading((), ("the first reading has not finished",))


def compute_pause(reading: Reading, slices: int) -> float:
    """Return how long to wait before repeating a reading, so that it takes about 1% of the leader's time."""
    spreads = [work for work in reading.work if isinstance(work, SpreadStatus)]
    items = len(reading.work) + sum(len(spread.owners) for spread in spreads)
    shards = sum(spread.shards for spread in spreads)
    pause_s = items * PAUSE_PER_ITEM_S + shards * PAUSE_PER_SHARD_S + slices * PAUSE_PER_SLICE_S
    return min(PAUSE_MAX_S, max(PAUSE_MIN_S, pause_s))


class Latest(NamedTuple):
    """The last reading that succeeded, when it began, and the error of the attempts since then, if any."""

    reading: Reading
    began_ms: int
    error: Exception | None = None

    @property
    def age(self) -> float:
        return max(0, now_ms() - self.began_ms) / 1000


class WorkMonitor:
    """Shares one series of readings, of all namespaces, among all requests."""

    def __init__(self, clients: ClientPool) -> None:
        self._clients = clients
        self._latest = Latest(NO_READING, 0)
        self._wanted_ms = 0
        self._has_tried = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def peek(self) -> Latest | None:
        """Return the latest reading, or None if nobody is watching. This does not count as a request."""
        return None if self._task is None or self._task.done() else self._latest

    def request(self) -> Latest:
        """Return the latest reading at once, and keep the readings coming."""
        self._wanted_ms = now_ms()
        if self.peek() is None:  # the last reading may be from days ago
            self._latest, self._has_tried = Latest(NO_READING, self._wanted_ms), (has_tried := asyncio.Event())
            self._task = asyncio.create_task(self._run())
            self._task.add_done_callback(lambda _: has_tried.set())
        return self._latest

    async def request_and_wait(self, seconds: float) -> Latest:
        """Like `request`, but give the first reading this long to finish."""
        self.request()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._has_tried.wait()
        return self._latest

    async def stop(self) -> None:
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        readers: dict[Client, WorkReader] = {}  # the pool may replace its client, and a reader is bound to one
        problem = ""
        while now_ms() - self._wanted_ms < IDLE_S * 1000:
            began_ms, earlier = now_ms(), problem
            try:
                async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
                    readers = {client: (reader := readers.get(client) or WorkReader(client))}
                    slices = reader.slices_scanned
                    reading = await reader.read(READING_MAX_S)
            except Exception as error:  # whatever has failed, the readings must go on
                self._latest, pause_s = self._latest._replace(error=error), PAUSE_MIN_S
                if (problem := type(error).__name__) != earlier:
                    log.warning("cannot read the work: %s", error, exc_info=not isinstance(error, LessorError))
            else:
                self._latest = Latest(reading, began_ms)
                pause_s = compute_pause(reading, reader.slices_scanned - slices)
                if (problem := "; ".join(reading.serious_gaps)) and problem != earlier:
                    log.warning("the reading of the work is incomplete: %s", problem)
            if earlier and not problem:
                log.info("all the work can be read again")
            self._has_tried.set()
            await asyncio.sleep(pause_s)
