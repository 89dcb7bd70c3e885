"""Reads the work in the background while somebody is scraping or looking, so that no request waits for a scan."""

import asyncio
import logging
from contextlib import suppress
from typing import Final, NamedTuple

from ...client.aio.client import Client
from ...client.aio.work_reader import WorkReader
from ...client.clock import now_ms
from ...client.sansio.work.reading import Reading
from ...core.errors import LessorError
from ...core.wire.commands import DEFAULT_NAMESPACE
from ..clients import ClientPool

log = logging.getLogger("lessor.web.errors")

IDLE_S: Final = 360.0
"""How long the readings continue after the last request. Prometheus needs a scrape at least every five minutes."""

PAUSE_FACTOR: Final = 30
PAUSE_MIN_S: Final = 5.0
PAUSE_MAX_S: Final = 60.0
"""The pause is this many times as long as the reading before it, which bounds the share of the leader's time."""

READING_MAX_S: Final = 60.0
"""A reading that takes longer is cut short, and says that it is incomplete."""

NO_READING: Final = Reading((), ("the first reading has not finished",))


def compute_pause(reading_s: float) -> float:
    return min(PAUSE_MAX_S, max(PAUSE_MIN_S, PAUSE_FACTOR * reading_s))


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
        self._latest: Latest | None = None
        self._wanted_ms = 0
        self._has_tried = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False

    def peek(self) -> Latest | None:
        """Return the latest reading, or None if nobody is watching. This does not count as a request."""
        return self._latest

    def request(self) -> Latest:
        """Return the latest reading at once, and keep the readings coming."""
        self._wanted_ms = now_ms()
        if self._latest is None:
            self._latest = Latest(NO_READING, self._wanted_ms)
            if not self._is_stopped:
                self._has_tried.clear()
                self._task = asyncio.create_task(self._run(self._latest))
        return self._latest

    async def request_and_wait(self, seconds: float) -> Latest:
        """Like `request`, but give the first reading this long to finish."""
        self.request()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._has_tried.wait()
        return self.request()

    async def stop(self) -> None:
        self._is_stopped = True
        self._has_tried.set()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self, latest: Latest) -> None:
        readers: dict[Client, WorkReader] = {}  # the pool may replace its client, and a reader is bound to one
        while now_ms() - self._wanted_ms < IDLE_S * 1000:
            began_ms = now_ms()
            try:
                async with self._clients.borrow(DEFAULT_NAMESPACE) as client:
                    readers = {client: readers.get(client) or WorkReader(client)}
                    reading = await readers[client].read(READING_MAX_S)
            except Exception as error:  # whatever has failed, the readings must go on
                if type(error) is not type(latest.error):
                    log.warning("cannot read the work: %s", error, exc_info=not isinstance(error, LessorError))
                latest, pause_s = latest._replace(error=error), PAUSE_MIN_S
            else:
                _log_changes(latest, reading)
                latest, pause_s = Latest(reading, began_ms), compute_pause((now_ms() - began_ms) / 1000)
            self._latest = latest
            self._has_tried.set()
            await asyncio.sleep(pause_s)
        self._latest = None  # the next request may come days later, and must not be given this reading


def _log_changes(earlier: Latest, reading: Reading) -> None:
    if reading.gaps and not (earlier.reading.gaps and earlier.reading is not NO_READING):
        log.warning("the reading of the work is incomplete: %s", "; ".join(reading.gaps))
    elif earlier.error is not None:
        log.info("the work can be read again")
