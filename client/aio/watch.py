"""The watch of the asyncio client. Any wait for it may be cancelled."""

import asyncio
import functools
import weakref
from types import TracebackType
from typing import Any, Self

from ...core.wire.validation import check
from ...transport import sockets
from ..clock import now_ms
from ..durations import Duration, milliseconds
from ..errors import ClientClosed, LessorError, ServiceBusy, Unavailable
from ..sansio.requests import ResultCallback
from ..sansio.watch import READ_S, RETRY_S, WatchEvent, WatchState
from ..shared.feed import Feed
from ..shared.process import check_fork, finalize, leave_to_parent, register_fork_reset
from .connection import AsyncConnection
from .loop import Readers, running_loop


class _Closed(LessorError):
    """The watch was closed while somebody waited for it."""


class Watch:
    """What happens to a name or a prefix, in order: events, and `Missed` for those that the service no longer keeps.

    It continues when the leader changes or a node fails, however long the service does not answer. It begins when it is
    entered or first asked. One task reads it; any task may close it.
    """

    def __init__(self, connection: AsyncConnection, state: WatchState) -> None:
        """Made by `Client.watch`."""
        self._connection = connection
        self._state = state
        self._feed: Feed | None = None
        self._readers: Readers | None = None
        self._closed = False
        self._over: BaseException | None = None
        self._interrupt: ResultCallback | None = None
        self._news = asyncio.Event()
        self._reading = asyncio.Lock()
        self._finalizer: weakref.finalize[..., Any] | None = None
        self._look_at = 0.0
        register_fork_reset(self, reset=Watch._reset_after_fork)

    def __repr__(self) -> str:
        return f"<Watch {self._state} revision={self.revision}{' closed' if self._closed else ''}>"

    @property
    def revision(self) -> int:
        """Where to continue: `client.watch(..., since=revision)` tells what happened after what this watch has told."""
        return self._state.revision

    @property
    def closed(self) -> bool:
        """Whether it was closed."""
        return self._closed

    async def next(self, timeout: Duration | None = None) -> WatchEvent | None:  # noqa: ASYNC109 - as in the blocking API
        """Return the next event; None if there was none in time, or if the watch was closed.

        While the service does not answer, a call may take half a second even with a shorter timeout.

        Raises:
            BadRequest: the name is invalid.
            ClientClosed: the client was closed.
        """
        check_fork()
        now = running_loop().time()
        until = None if timeout is None else now + milliseconds(timeout) / 1000
        async with self._reading:
            try:
                return await self._next(until)
            except _Closed:
                return None

    async def close(self) -> None:
        """End the watch at once, and any wait for its next event. May be called twice."""
        self._end(None)

    def _end(self, error: BaseException | None) -> None:
        """Close the watch; the reader gets the error."""
        check_fork()
        if self._closed:
            return
        self._closed, self._over = True, error
        if self._interrupt is not None:
            self._interrupt(_Closed())
        self._news.set()
        if self._readers is not None:
            self._readers.clear()
        feed, self._feed = self._feed, None
        if feed is not None and self._finalizer is not None and self._finalizer.detach():  # else it was collected
            _leave(feed)

    def _reset_after_fork(self) -> None:
        """Continue in the child of a fork, from where the parent's watch was."""
        if self._feed is not None:
            leave_to_parent(self._feed)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._feed = self._readers = self._interrupt = self._finalizer = None
        self._news, self._reading = asyncio.Event(), asyncio.Lock()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchEvent:
        """Wait for the next event; only closing ends the watch."""
        told = await self.next()
        if told is None:
            raise StopAsyncIteration
        return told

    async def __aenter__(self) -> Self:
        """Begin: what happens from now on is told.

        Raises:
            Unavailable, ServiceBusy, BadRequest: as `Client.acquire`.
        """
        check_fork()
        async with self._reading:
            try:
                self._open()
                if not self._state.begun:
                    await self._read()
            except _Closed:
                pass  # it was closed meanwhile
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the watch."""
        await self.close()

    async def _next(self, until: float | None) -> WatchEvent | None:
        feed = self._open()
        loop = asyncio.get_running_loop()
        while True:
            told = self._state.next()
            if told is not None:
                return told
            if self._closed:
                raise self._over or _Closed
            if self._state.due:
                try:
                    await self._read(until)
                except (Unavailable, ServiceBusy):
                    await self._wait(min(loop.time() + RETRY_S, until or loop.time() + RETRY_S))
                    if until is not None and loop.time() >= until:
                        return None
                continue
            if until is not None and loop.time() >= until:
                return None
            await self._wait_for(feed, min(self._look_at, until or self._look_at))
            if not self._closed:
                feed.read(self._state)
            if loop.time() >= self._look_at:
                self._state.look()

    async def _read(self, until: float | None = None) -> None:
        request = self._state.next_request()
        check(request.operation)

        def start(*, on_done: ResultCallback, deadline_ms: int) -> None:
            self._interrupt = on_done
            if until is not None:
                left_s = max(READ_S, until - asyncio.get_running_loop().time())
                deadline_ms = min(deadline_ms, now_ms() + int(1000 * left_s))
            self._connection.protocol.call(request.operation, on_done=on_done, deadline_ms=deadline_ms)

        try:
            self._state.take(request.parse(await self._connection.request(start)))
        except _Closed:
            raise (self._over or _Closed()) from None
        finally:
            self._interrupt = None
        self._look_at = asyncio.get_running_loop().time() + self._state.look_after()

    async def _wait_for(self, feed: Feed, until: float) -> None:
        """Wait for the feed. Only this method reads its descriptor."""
        if feed.readable:
            return
        readers = self._readers = Readers(asyncio.get_running_loop(), on_readable=lambda *_: self._news.set())
        readers.add(feed.fileno())
        try:
            await self._wait(until)
        finally:
            readers.clear()

    async def _wait(self, until: float) -> None:
        try:
            async with asyncio.timeout_at(until):
                await self._news.wait()
        except TimeoutError:
            pass
        if not self._closed:
            self._news.clear()

    def _open(self) -> Feed:
        if self._closed:
            raise self._over or _Closed
        if self._feed is None:
            self._feed = Feed(self._connection, self._state)
            self._finalizer = finalize(self, functools.partial(_leave, self._feed))
        return self._feed


class WatchSet:
    """The watches of a client, which are closed with it."""

    def __init__(self) -> None:
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()

    def add(self, watch: Watch) -> None:
        self._watches.add(watch)

    def close_all(self) -> None:
        for watch in list(self._watches):
            watch._end(ClientClosed("the client was closed"))  # noqa: SLF001 - so that its reader gets the reason


def _leave(feed: Feed) -> None:
    context = feed.close()
    if context is not None:
        sockets.end_context(context, wait_s=0)  # the loop is not to wait
