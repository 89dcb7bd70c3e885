"""How an asyncio watch waits and is closed. Every wait is safe to cancel."""

from __future__ import annotations

import asyncio
import functools
import weakref
from typing import Any

from ...transport import sockets
from ..errors import LessorError
from ..runtime.process import check_fork, finalize, register_fork_reset, retain_for_parent
from ..sansio.calls import ResultCallback
from ..sansio.watch import WatchState
from ..shared.engine.feed import Feed, has_context
from ..shared.engine.sockets import PREPARATION_POLL_MS
from .connection import AsyncConnection
from .loop import ReaderSet, running_loop
from .preparation import Preparation


class Closed(LessorError):
    """The watch was closed while a reader was waiting."""


class WatchIO:
    """The base class of `Watch`, which owns the event feed."""

    def __init__(self, connection: AsyncConnection, state: WatchState) -> None:
        self._connection = connection
        self._state = state
        self._feed: Feed | None = None
        self._preparation = Preparation()
        self._readers: ReaderSet | None = None
        self._closed = False
        self._close_error: BaseException | None = None
        self._interrupt: ResultCallback | None = None
        self._wakeup = asyncio.Event()
        self._read_lock = asyncio.Lock()
        self._finalizer: weakref.finalize[..., Any] | None = None
        register_fork_reset(self, reset=WatchIO._reset_after_fork)

    @staticmethod
    def _now() -> float:
        return running_loop().time()

    def _reader_lock(self) -> asyncio.Lock:
        check_fork()
        return self._read_lock

    async def _open(self) -> Feed:
        while not self._closed:
            if self._feed is not None:
                return self._feed
            protocol = self._connection.protocol
            if self._preparation.is_ready(protocol.endpoints, needs_context=not has_context(protocol)):
                self._feed = Feed(self._connection, self._state, self._preparation.make_context)
                self._finalizer = finalize(self, functools.partial(_close_feed, self._feed))
            else:
                await asyncio.sleep(PREPARATION_POLL_MS / 1000)
        raise self._close_error or Closed

    def _set_interrupt(self, interrupt: ResultCallback) -> bool:
        """Register the callback through which `_close` ends a request. Return False if the watch is already closed."""
        self._interrupt = interrupt
        return not self._closed

    async def _read_feed(self, feed: Feed, deadline: float) -> None:
        """Wait for the feed until the deadline, and pass on its events. No other method polls its descriptor."""
        if not feed.readable:
            readers = self._readers = ReaderSet(
                running_loop(), on_readable=lambda *_: self._wakeup.set(), on_failure=self._close
            )
            readers.add(feed.fileno())
            try:
                await self._sleep(feed, deadline)
            finally:
                readers.clear()
        while not self._closed and feed.is_outdated and not self._preparation.is_ready((), needs_context=True):  # noqa: ASYNC110 - threads have no such event
            await asyncio.sleep(PREPARATION_POLL_MS / 1000)
        if not self._closed:
            feed.read(self._state)

    async def _sleep(self, _feed: Feed, deadline: float) -> None:
        """Wait until the deadline passes or the reader is woken."""
        try:
            async with asyncio.timeout_at(deadline):
                await self._wakeup.wait()
        except TimeoutError:
            pass
        if not self._closed:
            self._wakeup.clear()

    def _close(self, error: BaseException | None) -> None:
        """Close the watch, and make the reader raise `error` if one is given."""
        check_fork()
        if self._closed:
            return
        self._closed, self._close_error = True, error
        if self._interrupt is not None:
            self._interrupt(Closed())
        self._wakeup.set()
        if self._readers is not None:
            self._readers.clear()
        feed, self._feed = self._feed, None
        # `detach` returns None if the finalizer has already closed the feed.
        if feed is not None and self._finalizer is not None and self._finalizer.detach():
            _close_feed(feed)

    def _finish_close(self) -> None:
        """Do nothing: `_close` runs in the reader's own thread, so it can close the feed at any time."""

    def _reset_after_fork(self) -> None:
        """Drop the parent's resources, so that the child resumes independently from the same revision."""
        if self._feed is not None:
            retain_for_parent(self._feed)
        if self._finalizer is not None:
            self._finalizer.detach()
        self._feed = self._readers = self._interrupt = self._finalizer = None
        self._wakeup, self._read_lock = asyncio.Event(), asyncio.Lock()
        self._preparation = Preparation()


def _close_feed(feed: Feed) -> None:
    context = feed.close()
    if context is not None:
        sockets.terminate_context(context, wait_s=0)  # never block the event loop
