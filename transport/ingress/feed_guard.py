"""Watches the readers of the event feed in a thread of its own (P10, P11).

Readers only send subscriptions. Each time the publishing thread calls ZeroMQ, it first handles all that have arrived,
and does not return while more arrive as fast. So the publishing thread could not end a flood of them. The thread here
closes the connection within milliseconds.
"""

import threading
from collections.abc import Callable
from typing import Final

import zmq

from ...core import limits
from ..sockets import Port
from ..waker import make_waker
from .guard import Counters, Guard

PAUSE_S: Final = 0.001
"""Shortest time between two checks. Everything that a fast sender sends in this time is kept in memory."""


class FeedGuard:
    """Closes the connections of readers that send too much."""

    def __init__(self, socket: Port, counters: Counters, on_failure: Callable[[BaseException], None]) -> None:
        """Watch the socket of a feed. `on_failure` is told why the thread has ended, unless it was closed."""
        self._guard = Guard(socket, counters, total_max=limits.FEED_READER_BYTES_MAX)
        self._on_failure = on_failure
        self._closing = threading.Event()
        self._waker = make_waker()
        self._thread = threading.Thread(target=self._watch, name="lessor-feed-guard", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop watching. The thread that owns the socket calls this."""
        self._closing.set()
        self._waker.ring()
        self._thread.join()
        self._waker.close()
        self._guard.close()

    def _watch(self) -> None:
        try:
            poller = zmq.Poller()
            for source in (self._waker, *self._guard.sources):
                poller.register(source, zmq.POLLIN)
            while not self._closing.is_set():
                if poller.poll(self._guard.look()):
                    self._closing.wait(PAUSE_S)
        except Exception as error:  # noqa: BLE001 - whatever it is, the node must not run without this thread
            self._on_failure(error)
