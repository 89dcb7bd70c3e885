"""Watches for the asyncio client. Every wait is safe to cancel."""

import asyncio
import functools
import weakref
from types import TracebackType
from typing import Any, Self

from ...core.wire.validation import check_operation
from ...transport import sockets
from ..clock import now_ms
from ..durations import Duration, to_milliseconds
from ..errors import ClientClosed, LessorError, ServiceBusy, Unavailable
from ..runtime.process import check_fork, finalize, register_fork_reset, retain_for_parent
from ..sansio.requests import ResultCallback
from ..sansio.watch import MIN_REQUEST_TIMEOUT_S, RETRY_S, WatchEvent, WatchState
from ..shared.feed import Feed
from .connection import AsyncConnection
from .loop import ReaderSet, running_loop


class _Closed(LessorError):
    """The watch was closed while a reader was waiting."""


class Watch:
    """An ordered stream of events for a name or prefix. Events that are no longer retained are reported as `Missed`.

    A watch survives leader changes, node failures and outages of any length. It starts when it is entered or first
    read. Only one task should read it, but any task may close it.
    """

    def __init__(self, connection: AsyncConnection, state: WatchState) -> None:
        self._connection = connection
        self._state = state
        self._feed: Feed | None = None
        self._readers: ReaderSet | None = None
        self._closed = False
        self._close_error: BaseException | None = None
        self._interrupt: ResultCallback | None = None
        self._wakeup = asyncio.Event()
        self._read_lock = asyncio.Lock()
        self._finalizer: weakref.finalize[..., Any] | None = None
        self._next_poll_at = 0.0
        register_fork_reset(self, reset=Watch._reset_after_fork)

    def __repr__(self) -> str:
        return f"<Watch {self._state} revision={self.revision}{' closed' if self._closed else ''}>"

    @property
    def revision(self) -> int:
        """The revision to resume from: `client.watch(..., since=revision)` continues where this watch left off."""
        return self._state.revision

    @property
    def closed(self) -> bool:
        """Whether the watch has been closed."""
        return self._closed

    async def next(self, timeout: Duration | None = None) -> WatchEvent | None:
        """Return the next event, or None if the timeout expires or the watch is closed.

        While the service is unresponsive, a call may take up to half a second even if the timeout is shorter.

        Raises:
            BadRequest: the name is invalid.
            ClientClosed: the client was closed.
        """
        check_fork()
        now = running_loop().time()
        deadline = None if timeout is None else now + to_milliseconds(timeout) / 1000
        async with self._read_lock:
            try:
                return await self._next(deadline)
            except _Closed:
                return None

    async def close(self) -> None:
        """Close the watch and wake its reader. Idempotent."""
        self._close(None)

    def _close(self, error: BaseException | None) -> None:
        """Close the watch, and make the reader raise `error` if one is given."""
        check_fork()
        if self._closed:
            return
        self._closed, self._close_error = True, error
        if self._interrupt is not None:
            self._interrupt(_Closed())
        self._wakeup.set()
        if self._readers is not None:
            self._readers.clear()
        feed, self._feed = self._feed, None
        # `detach` returns None if the finalizer has already closed the feed.
        if feed is not None and self._finalizer is not None and self._finalizer.detach():
            _close_feed(feed)

    def _reset_after_fork(self) -> None:
        """Drop the parent's resources, so that the child resumes independently from the same revision."""
        if self._feed is not None:
            retain_for_parent(self._feed)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._feed = self._readers = self._interrupt = self._finalizer = None
        self._wakeup, self._read_lock = asyncio.Event(), asyncio.Lock()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchEvent:
        """Wait for the next event. Iteration stops only when the watch is closed."""
        event = await self.next()
        if event is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> Self:
        """Start the watch, so that every later event is delivered.

        Raises:
            Unavailable, ServiceBusy, BadRequest: see `Client.acquire`.
        """
        check_fork()
        async with self._read_lock:
            try:
                self._open()
                if not self._state.has_started:
                    await self._poll()
            except _Closed:
                pass  # the watch was closed concurrently
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def _next(self, deadline: float | None) -> WatchEvent | None:
        feed = self._open()
        loop = asyncio.get_running_loop()
        while True:
            event = self._state.pop_event()
            if event is not None:
                return event
            if self._closed:
                raise self._close_error or _Closed
            if self._state.is_poll_due:
                try:
                    await self._poll(deadline)
                except (Unavailable, ServiceBusy):
                    await self._wait(min(loop.time() + RETRY_S, deadline or loop.time() + RETRY_S))
                    if deadline is not None and loop.time() >= deadline:
                        return None
                continue
            if deadline is not None and loop.time() >= deadline:
                return None
            await self._wait_for_feed(feed, min(self._next_poll_at, deadline or self._next_poll_at))
            if not self._closed:
                feed.read(self._state)
            if loop.time() >= self._next_poll_at:
                self._state.request_poll()

    async def _poll(self, deadline: float | None = None) -> None:
        request = self._state.next_request()
        check_operation(request.operation)

        def start(*, on_done: ResultCallback, deadline_ms: int) -> None:
            self._interrupt = on_done
            if deadline is not None:
                remaining_s = max(MIN_REQUEST_TIMEOUT_S, deadline - asyncio.get_running_loop().time())
                deadline_ms = min(deadline_ms, now_ms() + int(1000 * remaining_s))
            self._connection.protocol.call(request.operation, on_done=on_done, deadline_ms=deadline_ms)

        try:
            self._state.handle_page(request.parse(await self._connection.request(start)))
        except _Closed:
            raise (self._close_error or _Closed()) from None
        finally:
            self._interrupt = None
        self._next_poll_at = asyncio.get_running_loop().time() + self._state.next_poll_interval()

    async def _wait_for_feed(self, feed: Feed, deadline: float) -> None:
        """Wait until the feed is readable or the deadline passes. No other method polls its descriptor."""
        if feed.readable:
            return
        readers = self._readers = ReaderSet(asyncio.get_running_loop(), on_readable=lambda *_: self._wakeup.set())
        readers.add(feed.fileno())
        try:
            await self._wait(deadline)
        finally:
            readers.clear()

    async def _wait(self, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await self._wakeup.wait()
        except TimeoutError:
            pass
        if not self._closed:
            self._wakeup.clear()

    def _open(self) -> Feed:
        if self._closed:
            raise self._close_error or _Closed
        if self._feed is None:
            self._feed = Feed(self._connection, self._state)
            self._finalizer = finalize(self, functools.partial(_close_feed, self._feed))
        return self._feed


class WatchSet:
    """A client's watches, which are closed when the client is closed."""

    def __init__(self) -> None:
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()

    def add(self, watch: Watch) -> None:
        self._watches.add(watch)

    def close_all(self) -> None:
        for watch in list(self._watches):
            watch._close(ClientClosed("the client was closed"))  # noqa: SLF001 - passes the reason to the reader


def _close_feed(feed: Feed) -> None:
    context = feed.close()
    if context is not None:
        sockets.terminate_context(context, wait_s=0)  # never block the event loop
