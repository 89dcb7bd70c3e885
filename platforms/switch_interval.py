"""Keeps the GIL's switch interval short while one of our threads must not starve.

A thread that waits for the GIL demands it only after a whole interval without a release. A short system call releases
the GIL and takes it back before the waiter has woken up, which starts the interval anew. So a loop that makes one such
call per interval can keep every other thread out for a minute. The cure is an interval that is shorter than a wake-up:
a loop with longer steps is then preempted, and one with shorter steps is soon caught between two of them.

That interval preempts our threads too. If the application then keeps the GIL in a long C call each time, they advance
by only 0.1 ms per call. So after such a call, `LongCalls` lets a thread take its turn in one piece.

Nothing here takes a lock, because signal handlers and the garbage collector may call it at any point.
"""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from . import native
from .posix import register_at_fork

if sys.platform == "linux":
    import resource

SHORT_US: Final = 1_000 if sys.platform == "win32" else 18
"""Windows rounds a shorter wait down to none, and then spins. An unusual value tells ours from the application's,
but must survive `sys.setswitchinterval(sys.getswitchinterval())`, which turns 19 into 18."""

RELAXED_US: Final = 1_997
"""Long enough for the work of one turn."""

STALL_S: Final = 0.25
"""A delay that neither the short interval nor a garbage collection is likely to cause."""

REPEATED_STALL_S: Final = 0.05

_users: dict[object, int] = {}  # with the ID of the process that each belongs to
_original_us = 0


def shorten(user: object) -> None:
    """Shorten the interval until `restore(user)`. Call this in advance, since a thread that is starving cannot."""
    _users[user] = os.getpid()
    _apply()


def restore(user: object) -> None:
    """Restore the interval if this was its last user, unless the application has changed it meanwhile."""
    _users.pop(user, None)
    if _original_us and not _is_needed() and _get_us() in (SHORT_US, RELAXED_US):
        _set_us(_original_us)
        if _is_needed():  # another thread has found it still short
            _apply()


class LongCalls:
    """Notices when one thread has waited long for the GIL, and relaxes a short interval for that thread's turns.

    A thread that has to wait while the interval is relaxed can starve. So after a single stall, the interval is relaxed
    only until the thread's next I/O. In a series, it stays relaxed until the thread is on time, or has been starved.
    """

    def __init__(self) -> None:
        self._began_at = time.monotonic()
        self._expected_until = 0.0
        self._is_relaxed = self._is_series = False
        self._wakeups = 0

    def begin_turn(self, timeout_ms: int | None) -> float:
        """Call this after each poll, with its timeout. Return the length of the stall that has just ended, or 0."""
        now, is_repeated = time.monotonic(), self._began_at < self._expected_until
        elapsed_s, self._began_at = now - self._began_at, now
        stall_s = 0.0 if timeout_ms is None else elapsed_s - timeout_ms / 1000
        if stall_s < (REPEATED_STALL_S if is_repeated else STALL_S):
            stall_s = 0.0
        elif self._is_series and (_count_wakeups() - self._wakeups) * RELAXED_US > 1e6 * elapsed_s:
            self._expected_until = 0.0  # during a long call, a waiter wakes up only once per interval
        else:
            self._expected_until = now + REPEATED_STALL_S  # a response may follow at once
            self._is_series = is_repeated and sys.platform == "linux"
        if now < self._expected_until:
            self._relax()
        elif self._is_relaxed or self._is_series:
            self.end()
        return stall_s

    def begin_io(self) -> None:
        if self._is_relaxed and not self._is_series:
            self.end()

    def end(self) -> None:
        """Make the interval short again, if this thread has relaxed it."""
        if self._is_relaxed and _get_us() == RELAXED_US:
            _set_us(SHORT_US)
        self._is_relaxed = self._is_series = False

    def _relax(self) -> None:
        if _original_us > RELAXED_US and _get_us() == SHORT_US:
            self._is_relaxed = True
            _set_us(RELAXED_US)
            os.isatty(-1)  # a thread that is already waiting reads the interval again once the GIL has been released
        self._wakeups = _count_wakeups()


def _count_wakeups() -> int:
    """Return how often this thread has gone to sleep. Only Linux counts that for each thread."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw if sys.platform == "linux" else 0


def drop_timer_slack() -> None:
    """Have Linux end the timed waits of this thread, and of those that it starts, on time instead of 50 µs late."""
    with suppress(OSError):
        thread = Path("/proc/thread-self").readlink().name  # its ID in the namespace of /proc
        descriptor = native.open_fd(f"/proc/{thread}/timerslack_ns", os.O_WRONLY)
        try:
            native.write(descriptor, b"1")
        finally:
            native.close(descriptor)


def _is_needed() -> bool:
    return os.getpid() in _users.copy().values()


def _apply() -> None:
    global _original_us  # noqa: PLW0603 - the interval belongs to the whole interpreter
    if (current_us := _get_us()) > SHORT_US:
        _original_us = _original_us if current_us == RELAXED_US else current_us
        _set_us(SHORT_US)


def _get_us() -> int:
    return round(1e6 * sys.getswitchinterval())


def _set_us(interval_us: int) -> None:
    sys.setswitchinterval((interval_us + 0.5) / 1e6)  # Python rounds it down to whole microseconds


register_at_fork(after_in_child=lambda: restore(None))
