"""The watch of the blocking client: an iterator over the events of a name or a prefix."""

import _thread
import time
import weakref
from types import TracebackType
from typing import Any, Self

from ...core.wire.validation import check
from ...transport import native, sockets
from ...transport.waker import make_waker
from ..clock import now_ms
from ..durations import Duration, milliseconds
from ..errors import ClientClosed, LessorError, ServiceBusy, Unavailable
from ..sansio.requests import ResultCallback
from ..sansio.watch import READ_S, RETRY_S, WatchEvent, WatchState
from ..shared import green
from ..shared.feed import Feed
from ..shared.process import check_fork, finalize, leave_to_parent, register_fork_reset, replace_after_fork
from .connection import BlockingConnection


class _Closed(LessorError):
    """The watch was closed while somebody waited for it."""


class Watch:
    """What happens to a name or a prefix, in order: events, and `Missed` for those that the service no longer keeps.

    It continues when the leader changes or a node fails, however long the service does not answer. It begins when it is
    entered or first asked. One thread reads it; any thread may close it.
    """

    def __init__(self, connection: BlockingConnection, state: WatchState) -> None:
        """Made by `Client.watch`."""
        self._connection = connection
        self._state = state
        self._line: _Line | None = None
        self._closed = False
        self._over: BaseException | None = None
        self._interrupt: ResultCallback | None = None
        self._reading = native.allocate_lock()
        self._lock = native.allocate_rlock()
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

    def next(self, timeout: Duration | None = None) -> WatchEvent | None:
        """Return the next event; None if there was none in time, or if the watch was closed.

        While the service does not answer, a call may take half a second even with a shorter timeout.

        Raises:
            BadRequest: the name is invalid.
            ClientClosed: the client was closed.
        """
        until = None if timeout is None else time.monotonic() + milliseconds(timeout) / 1000
        with self._turn_to_read():
            try:
                return self._next(until)
            except _Closed:
                return None
            finally:
                if self._closed:
                    self._free()

    def close(self) -> None:
        """End the watch at once, and any wait for its next event. May be called twice."""
        self._end(None)

    def _end(self, error: BaseException | None) -> None:
        """Close the watch; the reader gets the error."""
        check_fork()
        with self._lock:
            if self._closed:
                return
            self._closed, self._over = True, error
            interrupt = self._interrupt
            if self._line is not None:
                self._line.waker.ring()
        if interrupt is not None:
            interrupt(_Closed())
        if self._reading.acquire(blocking=False):  # else whoever reads does it
            try:
                self._free()
            finally:
                self._reading.release()

    def _turn_to_read(self) -> _thread.LockType:
        """Return the lock of the reader, which must be taken at once: a greenlet has waited for it to be free."""
        check_fork()
        green.yield_while(self._reading.locked)
        return self._reading

    def _reset_after_fork(self) -> None:
        """Continue in the child of a fork, from where the parent's watch was."""
        if self._line is not None:
            leave_to_parent(self._line)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._line = self._interrupt = self._finalizer = None
        self._reading, self._lock = native.allocate_lock(), native.allocate_rlock()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchEvent:
        """Wait for the next event; only closing ends the watch."""
        told = self.next()
        if told is None:
            raise StopIteration
        return told

    def __enter__(self) -> Self:
        """Begin: what happens from now on is told.

        Raises:
            Unavailable, ServiceBusy, BadRequest: as `Client.acquire`.
        """
        with self._turn_to_read():
            try:
                self._open()
                if not self._state.begun:
                    self._read()
            except _Closed:
                pass  # it was closed meanwhile
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the watch."""
        self.close()

    def _next(self, until: float | None) -> WatchEvent | None:
        line = self._open()
        while True:
            told = self._state.next()
            if told is not None:
                return told
            if self._closed:
                raise self._over or _Closed
            if self._state.due:
                try:
                    self._read(until)
                except (Unavailable, ServiceBusy):
                    if line.waits_for_end(RETRY_S, until):
                        return None
                continue
            if until is not None and time.monotonic() >= until:
                return None
            line.wait(min(self._look_at, until or self._look_at))
            line.feed.read(self._state)
            if time.monotonic() >= self._look_at:
                self._state.look()

    def _read(self, until: float | None = None) -> None:
        request = self._state.next_request()
        check(request.operation)

        def start(*, on_done: ResultCallback, deadline_ms: int) -> None:
            with self._lock:
                self._interrupt, closed = on_done, self._closed
            if until is not None:
                deadline_ms = min(deadline_ms, now_ms() + int(1000 * max(READ_S, until - time.monotonic())))
            if closed:
                on_done(_Closed())
            else:
                self._connection.protocol.call(request.operation, on_done=on_done, deadline_ms=deadline_ms)

        try:
            self._state.take(request.parse(self._connection.request(start)))
        except _Closed:
            raise (self._over or _Closed()) from None
        finally:
            self._interrupt = None
        self._look_at = time.monotonic() + self._state.look_after()

    def _open(self) -> "_Line":
        with self._lock:
            if self._closed:
                raise self._over or _Closed
            if self._line is None:
                self._line = _Line(Feed(self._connection, self._state))
                # not at the interpreter's end: a daemon thread may still be reading
                self._finalizer = finalize(self, self._line.close)
            return self._line

    def _free(self) -> None:
        with self._lock:
            line, self._line = self._line, None
        if line is not None:
            line.close()


_watches_lock = native.allocate_rlock()  # the collector may close a client meanwhile


def _replace_lock() -> None:
    global _watches_lock  # noqa: PLW0603 - a thread of the parent may have held it
    _watches_lock = native.allocate_rlock()


replace_after_fork(_replace_lock)


class WatchSet:
    """The watches of a client, which are closed with it."""

    def __init__(self) -> None:
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()

    def add(self, watch: Watch) -> None:
        with _watches_lock:
            self._watches.add(watch)

    def close_all(self) -> None:
        with _watches_lock:
            watches = list(self._watches)
        for watch in watches:
            watch._end(ClientClosed("the client was closed"))  # noqa: SLF001 - so that its reader gets the reason


class _Line:
    """The feed, and what wakes whoever waits for it."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.waker = make_waker()

    def wait(self, until: float) -> None:
        """Wait for the feed, or to be woken."""
        left = until - time.monotonic()
        if left > 0 and not self.feed.readable:
            green.wait_readable([self.feed.fileno(), self.waker.fileno()], left)

    def waits_for_end(self, seconds: float, until: float | None) -> bool:
        """Wait to be woken; True once there is no time left."""
        now = time.monotonic()
        end = min(now + seconds, until or now + seconds)
        green.wait_readable([self.waker.fileno()], max(0.0, end - now))
        return until is not None and time.monotonic() >= until

    def close(self) -> None:
        """Leave the feed. May be called again, also if it was interrupted."""
        context = self.feed.close()
        if context is not None:
            sockets.end_context(context)
        self.waker.close()
