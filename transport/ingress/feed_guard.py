"""Guards the feed port from a dedicated thread (P10 and P11 in docs/reference/guarantees.md).

Subscribers send nothing but subscriptions. Whenever the publishing thread calls into ZeroMQ, ZeroMQ first processes all
pending subscriptions, and does not return as long as they keep coming. The publishing thread therefore cannot stop a
flood itself. This thread closes the offending connection within milliseconds, and a small kernel buffer slows the
flood until then.
"""

import threading
from collections.abc import Callable
from typing import Final

import zmq

from ...core import limits
from ...platforms.internal_threads import mark_internal_thread
from ..sockets import Port
from ..waker import make_waker
from .guard import CounterSink, IngressGuard

MIN_INTERVAL_S: Final = 0.001
"""The minimum time between checks. Whatever a fast sender transmits in this time is buffered in memory."""

UNUSED_INTERVAL_MS: Final = 1_000
"""The time between checks while nobody is connected. A new connection triggers a check at once."""


class FeedGuard:
    """Disconnects subscribers that send too much."""

    def __init__(self, socket: Port, counters: CounterSink, on_failure: Callable[[BaseException], None]) -> None:
        """Start the thread. If it fails, `on_failure` is called with the exception."""
        self._guard = IngressGuard(socket, counters, total_max=limits.FEED_READER_BYTES_MAX)
        self._on_failure = on_failure
        self._closing = threading.Event()
        self._waker = make_waker()
        self._thread = threading.Thread(target=self._run, name="lessor-feed-guard", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Must be called by the thread that owns the socket."""
        self._closing.set()
        self._waker.wake()
        self._thread.join()
        self._waker.close()
        self._guard.close()

    def _run(self) -> None:
        mark_internal_thread()
        try:
            poller = zmq.Poller()
            for pollable in (self._waker, *self._guard.pollables):
                poller.register(pollable, zmq.POLLIN)
            while not self._closing.is_set():
                delay_ms = self._guard.check()
                if poller.poll(delay_ms if self._guard.connection_count else UNUSED_INTERVAL_MS):
                    self._closing.wait(MIN_INTERVAL_S)
        except Exception as error:  # noqa: BLE001 - the node must not run without this thread
            self._on_failure(error)
