"""Keeps the GIL's switch interval short while one of our threads must not starve.

A thread that waits for the GIL demands it only after a whole interval without a release. A short system call releases
the GIL and takes it back before the waiter has woken up, which starts the interval anew. So a loop that makes one such
call per interval can keep every other thread out for a minute. The cure is an interval that is shorter than a wake-up:
a loop with longer steps is then preempted, and one with shorter steps is soon caught between two of them.

Nothing here takes a lock, because signal handlers and the garbage collector may call it at any point.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from . import native
from .posix import register_at_fork

SHORT_US: Final = 1_000 if sys.platform == "win32" else 18
"""Windows rounds a shorter wait down to none, and then spins. An unusual value tells ours from the application's,
but must survive `sys.setswitchinterval(sys.getswitchinterval())`, which turns 19 into 18."""

CROWD: Final = 16
"""Each thread that waits for the GIL wakes up once per interval, so many of ours would keep the CPU from the one that
has it. From this many users on, each doubling therefore makes the interval four times as long."""

_FACTORS: Final = (1, 4, 16, 64, 256)
_OURS_US: Final = [SHORT_US * factor for factor in _FACTORS]

crowding = 1
"""How many times as long as usual our threads may wait for the GIL because of their own number."""

_users: dict[object, int] = {}  # with the ID of the process that each belongs to
_original_us = 0


def shorten(user: object) -> None:
    """Shorten the interval until `restore(user)`. Call this in advance, since a thread that is starving cannot."""
    global _original_us  # noqa: PLW0603 - the interval belongs to the whole interpreter
    _users[user] = os.getpid()
    if (current_us := _get_us()) not in _OURS_US:
        _original_us = current_us
    _apply()


def restore(user: object) -> None:
    """Restore the interval if this was its last user, unless the application has changed it meanwhile."""
    _users.pop(user, None)
    if _get_us() in _OURS_US:
        _apply()


def drop_timer_slack() -> None:
    """Have Linux end the timed waits of this thread, and of those that it starts, on time instead of 50 µs late."""
    with suppress(OSError):
        thread = Path("/proc/thread-self").readlink().name  # its ID in the namespace of /proc
        descriptor = native.open_fd(f"/proc/{thread}/timerslack_ns", os.O_WRONLY)
        try:
            native.write(descriptor, b"1")
        finally:
            native.close(descriptor)


def is_needed() -> bool:
    """Return whether anything depends on one of our threads in this process."""
    return os.getpid() in _users.copy().values()


def _apply() -> None:
    applied_us = 0
    while _original_us and (chosen_us := _choose_us()) != applied_us:  # another thread may change the users meanwhile
        _set_us(applied_us := chosen_us)


def _choose_us() -> int:
    global crowding  # noqa: PLW0603 - the GIL belongs to the whole interpreter
    count = list(_users.copy().values()).count(os.getpid())
    crowding = _FACTORS[min((count // CROWD).bit_length(), len(_FACTORS) - 1)]
    return min(SHORT_US * crowding, _original_us) if count else _original_us


def _get_us() -> int:
    return round(1e6 * sys.getswitchinterval())


def _set_us(interval_us: int) -> None:
    sys.setswitchinterval((interval_us + 0.5) / 1e6)  # Python rounds it down to whole microseconds


register_at_fork(after_in_child=lambda: restore(None))
