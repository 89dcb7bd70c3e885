"""How a blocking watch waits, and how another thread closes it."""

from __future__ import annotations

import _thread
import time
import weakref
from typing import Any

from ...platforms import native
from ...transport import sockets
from ...transport.waker import make_waker
from ..errors import LessorError
from ..runtime import green
from ..runtime.process import check_fork, finalize, register_fork_reset, retain_for_parent
from ..sansio.calls import ResultCallback
from ..sansio.watch import WatchState
from ..shared.engine.feed import Feed
from .connection import BlockingConnection


class Closed(LessorError):
    """The watch was closed while a reader was waiting."""


class WatchIO:
    """The base class of `Watch`, which owns the event feed."""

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
        register_fork_reset(self, reset=WatchIO._reset_after_fork)

    @staticmethod
    def _now() -> float:
        return time.monotonic()

    def _reader_lock(self) -> _thread.LockType:
        """Return the reader lock, yielding to other greenlets until it is free. The caller must acquire it at once."""
        check_fork()
        green.yield_while(self._read_lock.locked)
        return self._read_lock

    def _open(self) -> _WakeableFeed:
        with self._lock:
            if self._closed:
                raise self._close_error or Closed
            if self._source is None:
                self._source = _WakeableFeed(Feed(self._connection, self._state))
                # The finalizer does not run at interpreter exit, when a daemon thread may still be reading.
                self._finalizer = finalize(self, self._source.close)
            return self._source

    def _set_interrupt(self, interrupt: ResultCallback) -> bool:
        """Register the callback through which `_close` ends a request. Return False if the watch is already closed."""
        with self._lock:
            self._interrupt = interrupt
            return not self._closed

    def _read_feed(self, source: _WakeableFeed, deadline: float) -> None:
        """Wait for the feed until the deadline, and pass on its events."""
        remaining = deadline - self._now()
        if remaining > 0 and not source.feed.readable:
            green.wait_readable([source.feed.fileno(), source.waker.fileno()], remaining)
        source.feed.read(self._state)

    def _sleep(self, source: _WakeableFeed, deadline: float) -> None:
        """Wait until the deadline passes or the reader is woken."""
        green.wait_readable([source.waker.fileno()], max(0.0, deadline - self._now()))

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
            interrupt(Closed())
        self._finish_close()

    def _finish_close(self) -> None:
        """Close the feed of a closed watch, unless a reader is using it. Each reader calls this after it unlocks.

        This does not take the reader lock, which an interruption could leave held. `_open` refuses any later reader.
        """
        if not self._closed or self._read_lock.locked():
            return
        with self._lock:
            source, self._source = self._source, None
        if source is not None:
            source.close()

    def _reset_after_fork(self) -> None:
        """Drop the parent's resources, so that the child resumes independently from the same revision."""
        if self._source is not None:
            retain_for_parent(self._source)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._source = self._interrupt = self._finalizer = None
        self._read_lock, self._lock = native.allocate_lock(), native.allocate_rlock()


class _WakeableFeed:
    """A feed, paired with a waker that can interrupt a reader that is waiting on it."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.waker = make_waker()

    def close(self) -> None:
        """Close the feed and the waker. Safe to call again, even after an interrupted call."""
        context = self.feed.close()
        if context is not None:
            sockets.terminate_context(context)
        self.waker.close()
