"""Watches: ordered streams of events."""

import weakref
from collections.abc import Callable
from contextlib import suppress  # asyncio only
from functools import cached_property, partial
from types import TracebackType
from typing import Self

from ...core.wire.events import Event
from ...core.wire.validation import check_operation
from ...platforms import native
from ..clock import now_ms
from ..durations import Duration, to_milliseconds
from ..errors import ClientClosed, LessorError, NotAllowed, ServiceBusy, Unavailable
from ..runtime.green import WAIT_SLICE_S
from ..runtime.process import Finalizer, check_fork, register_fork_hook, register_fork_reset
from ..sansio.calls import ResultCallback, ResultOrError
from ..sansio.cluster import NO_HISTORY
from ..sansio.watch import MIN_REQUEST_TIMEOUT_S, RETRY_S, WatchEvent, WatchState
from ..shared.engine.progress_log import WatchLog
from .connection import AsyncConnection
from .watch_io import WatchIO


class Closed(LessorError):
    """The watch was closed while a reader was waiting."""


class Watch(WatchIO):
    """An ordered stream of events for a name or prefix.

    Events that are no longer retained are reported as `Missed`. Renewals are retained only briefly, and are then left
    out without a report. If the cluster has been restored or replaced, the watch yields a `Missed` with `reset` set.

    A watch survives leader changes, node failures and outages of any length, and logs a warning when an outage begins
    and ends. It does the same while the nodes reject its key. It starts when it is entered or first read. It should
    have only one reader, but any task may close it. If it cannot reach the port of any node's event feed, it polls
    twice a second.
    """

    def __init__(self, connection: AsyncConnection, state: WatchState) -> None:
        self._connection = connection
        self._state = state
        self._closed = False
        self._close_error: BaseException | None = None
        self._next_poll_at = 0.0
        self._reset()
        register_fork_reset(self, reset=Watch._reset)

    def _wake_only_for(self, is_wanted: Callable[[Event], bool]) -> Self:
        """Send no request for the other events. They are still yielded, but only after a later poll."""
        self._state.is_wanted = is_wanted
        return self

    def _reset(self) -> None:
        """Begin without a reader or a feed. In a forked child, the watch then resumes from the same revision."""
        self._make_reader_lock()
        self._interrupt: ResultCallback | None = None  # ends the reader's request
        self._wake_reader: Callable[[], None] | None = None  # ends its wait
        self._finalizer: Finalizer | None = None  # leaves the feed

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
            NotAllowed: the client's key may see nothing of what is watched.
            ClientClosed: the client was closed.
        """
        deadline = None if timeout is None else self._now() + to_milliseconds(timeout) / 1000
        try:
            async with self._reader_lock():
                return await self._next(deadline)
        except Closed:
            return None

    async def close(self) -> None:
        """Close the watch and wake its reader. Idempotent."""
        self._close(None)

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
            NotAllowed, Unavailable, ServiceBusy, BadRequest: see `Client.acquire`.
        """
        try:
            async with self._reader_lock():
                self._join_feed()
                if not self._state.has_started:
                    await self._poll()
        except Closed:
            pass  # the watch was closed concurrently
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    @cached_property
    def _log(self) -> WatchLog:
        return WatchLog(str(self._state))

    async def _next(self, deadline: float | None) -> WatchEvent | None:
        self._check_open()
        while True:
            event = self._state.pop_event()
            if event is not None:
                return event
            self._join_feed()
            if self._state.has_lost_hints:
                self._next_poll_at = min(self._next_poll_at, self._state.restart_polling(self._now()))
            if self._now() >= self._next_poll_at:
                self._state.request_poll()
            if self._state.is_poll_due:
                started_ms = now_ms()
                try:
                    await self._poll(deadline)
                except (Unavailable, ServiceBusy) as error:
                    self._log.record_failure(error, started_ms, now_ms())
                    retry_at = self._now() + RETRY_S
                    await self._wait(min(retry_at, deadline or retry_at), ends_on_hint=False)
                    if deadline is not None and self._now() >= deadline:
                        return None
                continue
            if deadline is not None and self._now() >= deadline:
                return None
            await self._wait(min(self._next_poll_at, deadline or self._next_poll_at), ends_on_hint=True)

    def _check_open(self) -> None:
        if self._closed:
            raise self._close_error or Closed

    def _join_feed(self) -> None:
        """Share the client's feed, or raise if the watch is closed."""
        self._check_open()
        feed = self._connection.feed
        if self._finalizer is None:
            self._finalizer = Finalizer(self, partial(feed.leave, self._state))
        feed.join(self._state, self._wake)
        if self._closed:  # by another thread, which may have been too early to leave the feed
            feed.leave(self._state)
        self._check_open()

    async def _wait(self, until: float, *, ends_on_hint: bool) -> None:
        """Wait until the given time, or until the watch is closed."""
        try:
            while (remaining := until - self._now()) > 0:
                latch = self._connection.make_latch()
                self._wake_reader = latch.open  # before the check, so that no wake-up is lost
                if self._closed or (ends_on_hint and self._state.needs_reader):
                    return
                await latch.wait_open(min(remaining, WAIT_SLICE_S))
        finally:
            self._wake_reader = None

    def _wake(self) -> None:
        if (wake_reader := self._wake_reader) is not None:
            wake_reader()

    def _close(self, error: BaseException | None) -> None:
        """Close the watch, and make the reader raise `error` if one is given."""
        check_fork()
        if not self._closed:
            self._close_error = error
            self._closed = True
        if (interrupt := self._interrupt) is not None:
            interrupt(Closed())
        self._wake()
        if self._finalizer is not None:
            self._connection.feed.leave(self._state)

    async def _refresh(self) -> None:  # asyncio only
        """Poll the service now. Unlike `next`, raise an error if it does not respond."""
        async with self._reader_lock():
            with suppress(Closed):
                await self._poll()

    async def _poll(self, deadline: float | None = None) -> None:
        request = self._state.next_request()
        check_operation(request.operation)
        history = NO_HISTORY

        def start(*, on_done: ResultCallback, deadline_ms: int) -> None:
            if deadline is not None:
                remaining_s = max(MIN_REQUEST_TIMEOUT_S, deadline - self._now())
                deadline_ms = min(deadline_ms, now_ms() + int(1000 * remaining_s))
            protocol = self._connection.protocol

            def done(result: ResultOrError) -> None:
                nonlocal history
                history = protocol.history  # read it now, since it may change again before the reader wakes up
                on_done(result)

            self._interrupt = on_done  # before the check, so that `_close` cannot come in between
            if not self._closed:
                self._state.begin_request(protocol.history)
                protocol.call(request.operation, on_done=done, deadline_ms=deadline_ms)
            else:
                on_done(Closed())

        try:
            page = request.parse(await self._connection.request(start))
        except Closed:
            raise (self._close_error or Closed()) from None
        except NotAllowed:
            self._connection.feed.leave(self._state)  # so that it subscribes again, with the rights that it then has
            raise
        finally:
            self._interrupt = None
        if self._state.reveals_missing_hint(page):  # a node may have applied rights that have grown since
            self._connection.feed.leave(self._state)  # so that it subscribes again
        self._state.handle_page(page, history)
        self._log.record_success()
        self._next_poll_at = self._state.schedule_poll(self._now())


_watches_lock = native.allocate_rlock()  # reentrant, because the garbage collector may close a client at any point


def _replace_lock() -> None:
    global _watches_lock  # noqa: PLW0603 - another thread may have held it during the fork
    _watches_lock = native.allocate_rlock()


register_fork_hook(_replace_lock)


class WatchSet:
    """A client's watches, which are closed when the client is closed."""

    def __init__(self) -> None:
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()

    def add(self, watch: Watch) -> None:
        with _watches_lock:
            self._watches.add(watch)

    def close_all(self) -> None:
        with _watches_lock:
            watches = list(self._watches)
        for watch in watches:
            watch._close(ClientClosed("the client was closed"))  # passes the reason to the reader
