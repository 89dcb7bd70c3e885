"""Wakes the threads that one packet has responses for, one after another.

Woken together, they would all compete for the GIL: each goes back to sleep, and wakes every few milliseconds to ask for
it again. With many threads that costs more than their requests. So each thread wakes the next one.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from .green import Latch

WAKE_TIMEOUT_MS: Final = 25
"""After this long, plus a millisecond for each thread, the client's thread wakes them all: one may have been
interrupted, or may not get to run."""

CHECK_MS: Final = 10
"""How long the requests of threads that are awake may wait for those of the others, to share a packet."""


class Waiter(Latch):
    """A latch whose waiter calls `wake_next` when it wakes up."""

    __slots__ = ("awake", "wake_next")

    def __init__(self) -> None:
        super().__init__()
        self.awake = False
        self.wake_next: Callable[[], None] | None = None


class Relay:
    """Belongs to the client's thread. Other threads change nothing here, so an interrupt cannot damage it."""

    def __init__(self, *, on_finish: Callable[[], None]) -> None:
        """The last of several threads calls `on_finish`."""
        self.ready: list[Waiter] = []
        """Whom the next `start` wakes."""
        self._on_finish = on_finish
        self._running: deque[tuple[int, list[Waiter]]] = deque()

    def start(self, now_ms: int) -> bool:
        """Wake the first of those that are ready. Return whether some are still to wake up."""
        if ready := self.ready:
            self.ready = []
            if len(ready) > 1:
                wake = self._on_finish
                for waiter in reversed(ready):
                    waiter.wake_next, wake = wake, waiter.open
                self._running.append((now_ms + WAKE_TIMEOUT_MS + len(ready), ready))
            ready[0].open()
        running = self._running
        while running and (running[0][1][-1].awake or now_ms >= running[0][0]):
            _open(running.popleft()[1])
        return bool(running)

    def wake_all(self) -> None:
        """Wake everybody now."""
        while self._running:
            _open(self._running.popleft()[1])
        _open(self.ready)
        self.ready = []


def _open(waiters: list[Waiter]) -> None:
    for waiter in waiters:
        if not waiter.awake:
            waiter.open()
