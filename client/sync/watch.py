"""Watches for the blocking client."""

import _thread
import time
import weakref
from types import TracebackType
from typing import Any, Self

from ...core.wire.validation import check_operation
from ...transport import native, sockets
from ...transport.waker import make_waker
from ..clock import now_ms
from ..durations import Duration, to_milliseconds
from ..errors import ClientClosed, LessorError, ServiceBusy, Unavailable
from ..runtime import green
from ..runtime.process import check_fork, finalize, register_fork_hook, register_fork_reset, retain_for_parent
from ..sansio.requests import ResultCallback
from ..sansio.watch import MIN_REQUEST_TIMEOUT_S, RETRY_S, WatchEvent, WatchState
from ..shared.feed import Feed
from .connection import BlockingConnection


class _Closed(LessorError):
    """The watch was closed while a reader was waiting."""


class Watch:
    """An ordered stream of events for a name or prefix. Events that are no longer retained are reported as `Missed`.

    A watch survives leader changes, node failures and outages of any length. It starts when it is entered or first
    read. Only one thread should read it, but any thread may close it.
    """

    def __init__(self, connection: BlockingConnection, state: WatchState) -> None:
        self._connection = connection
        self._state = state
        self._source: _WakeableFeed | None = None
        self._closed = False
        self._close_error: BaseException | None = None
        self._interrupt: ResultCallback | None = None
        self._read_lock = native.allocate_lock()
        self._lock = native.allocate_rlock()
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

    def next(self, timeout: Duration | None = None) -> WatchEvent | None:
        """Return the next event, or None if the timeout expires or the watch is closed.

        While the service is unresponsive, a call may take up to half a second even if the timeout is shorter.

        Raises:
            BadRequest: the name is invalid.
            ClientClosed: the client was closed.
        """
        deadline = None if timeout is None else time.monotonic() + to_milliseconds(timeout) / 1000
        with self._reader_lock():
            try:
                return self._next(deadline)
            except _Closed:
                return None
            finally:
                if self._closed:
                    self._close_feed()

    def close(self) -> None:
        """Close the watch and wake its reader. Idempotent."""
        self._close(None)

    def _close(self, error: BaseException | None) -> None:
        """Close the watch, and make the reader raise `error` if one is given."""
        check_fork()
        with self._lock:
            if self._closed:
                return
            self._closed, self._close_error = True, error
            interrupt = self._interrupt
            if self._source is not None:
                self._source.waker.wake()
        if interrupt is not None:
            interrupt(_Closed())
        if self._read_lock.acquire(blocking=False):  # otherwise the reader cleans up
            try:
                self._close_feed()
            finally:
                self._read_lock.release()

    def _reader_lock(self) -> _thread.LockType:
        """Return the reader lock, yielding to other greenlets until it is free. The caller must acquire it at once."""
        check_fork()
        green.yield_while(self._read_lock.locked)
        return self._read_lock

    def _reset_after_fork(self) -> None:
        """Drop the parent's resources, so that the child resumes independently from the same revision."""
        if self._source is not None:
            retain_for_parent(self._source)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._source = self._interrupt = self._finalizer = None
        self._read_lock, self._lock = native.allocate_lock(), native.allocate_rlock()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchEvent:
        """Wait for the next event. Iteration stops only when the watch is closed."""
        event = self.next()
        if event is None:
            raise StopIteration
        return event

    def __enter__(self) -> Self:
        """Start the watch, so that every later event is delivered.

        Raises:
            Unavailable, ServiceBusy, BadRequest: see `Client.acquire`.
        """
        with self._reader_lock():
            try:
                self._open()
                if not self._state.has_started:
                    self._poll()
            except _Closed:
                pass  # the watch was closed concurrently
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def _next(self, deadline: float | None) -> WatchEvent | None:
        source = self._open()
        while True:
            event = self._state.pop_event()
            if event is not None:
                return event
            if self._closed:
                raise self._close_error or _Closed
            if self._state.is_poll_due:
                try:
                    self._poll(deadline)
                except (Unavailable, ServiceBusy):
                    if source.back_off(RETRY_S, deadline):
                        return None
                continue
            if deadline is not None and time.monotonic() >= deadline:
                return None
            source.wait(min(self._next_poll_at, deadline or self._next_poll_at))
            source.feed.read(self._state)
            if time.monotonic() >= self._next_poll_at:
                self._state.request_poll()

    def _poll(self, deadline: float | None = None) -> None:
        request = self._state.next_request()
        check_operation(request.operation)

        def start(*, on_done: ResultCallback, deadline_ms: int) -> None:
            with self._lock:
                self._interrupt, closed = on_done, self._closed
            if deadline is not None:
                deadline_ms = min(
                    deadline_ms, now_ms() + int(1000 * max(MIN_REQUEST_TIMEOUT_S, deadline - time.monotonic()))
                )
            if closed:
                on_done(_Closed())
            else:
                self._connection.protocol.call(request.operation, on_done=on_done, deadline_ms=deadline_ms)

        try:
            self._state.handle_page(request.parse(self._connection.request(start)))
        except _Closed:
            raise (self._close_error or _Closed()) from None
        finally:
            self._interrupt = None
        self._next_poll_at = time.monotonic() + self._state.next_poll_interval()

    def _open(self) -> "_WakeableFeed":
        with self._lock:
            if self._closed:
                raise self._close_error or _Closed
            if self._source is None:
                self._source = _WakeableFeed(Feed(self._connection, self._state))
                # The finalizer does not run at interpreter exit, when a daemon thread may still be reading.
                self._finalizer = finalize(self, self._source.close)
            return self._source

    def _close_feed(self) -> None:
        with self._lock:
            source, self._source = self._source, None
        if source is not None:
            source.close()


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
            watch._close(ClientClosed("the client was closed"))  # noqa: SLF001 - passes the reason to the reader


class _WakeableFeed:
    """A feed, paired with a waker that can interrupt a reader that is waiting on it."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.waker = make_waker()

    def wait(self, deadline: float) -> None:
        """Wait until the feed is readable, the waker fires or the deadline passes."""
        remaining = deadline - time.monotonic()
        if remaining > 0 and not self.feed.readable:
            green.wait_readable([self.feed.fileno(), self.waker.fileno()], remaining)

    def back_off(self, seconds: float, deadline: float | None) -> bool:
        """Sleep for up to `seconds`, or until woken. Return whether the deadline has passed."""
        now = time.monotonic()
        end = min(now + seconds, deadline or now + seconds)
        green.wait_readable([self.waker.fileno()], max(0.0, end - now))
        return deadline is not None and time.monotonic() >= deadline

    def close(self) -> None:
        """Close the feed and the waker. Safe to call again, even after an interrupted call."""
        context = self.feed.close()
        if context is not None:
            sockets.terminate_context(context)
        self.waker.close()
