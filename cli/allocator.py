"""Tunes glibc's memory allocator for a node process."""

import ctypes
import sys
from collections.abc import Mapping
from typing import Any, Final

M_ARENA_MAX: Final = -8  # from glibc's malloc.h

FLOOD_COUNTERS: Final = ("messages_endless", "subscriptions_endless", "connections_flooding", "ports_shut")
"""The counters of connections that were closed for sending too much."""

TRIM_AFTER_POLLS: Final = 10
"""The delay after a flood. ZeroMQ frees its frames asynchronously, and a backlog must be read first."""


def use_single_arena() -> None:
    """Let every thread reuse memory freed by the others. Must be called before any thread starts.

    By default glibc keeps freed memory in per-thread arenas. A node's event loop moves to a new thread whenever an
    actor blocks it for too long, so the node would otherwise retain the combined peak memory of all those threads.
    """
    if (libc := _load_glibc()) is not None:
        libc.mallopt(M_ARENA_MAX, 1)


class HeapTrimmer:
    """Releases freed heap memory to the operating system after a flood.

    glibc only shrinks its heap from the top, so one live allocation can keep all of that memory resident. Trimming
    blocks other threads' allocations, which is why it is not done periodically.
    """

    def __init__(self, counts: Mapping[str, int]) -> None:
        self._counts = counts
        self._floods = 0
        self._polls_left = 0

    def poll(self) -> None:
        """Trim the heap if the last flood ended `TRIM_AFTER_POLLS` calls ago."""
        floods = sum(self._counts.get(name, 0) for name in FLOOD_COUNTERS)
        if floods != self._floods:
            self._floods, self._polls_left = floods, TRIM_AFTER_POLLS
        elif self._polls_left:
            self._polls_left -= 1
            if not self._polls_left and (libc := _load_glibc()) is not None:
                libc.malloc_trim(ctypes.c_size_t(0))


def _load_glibc() -> Any:
    libc = ctypes.CDLL(None) if sys.platform == "linux" else None
    return libc if hasattr(libc, "gnu_get_libc_version") else None
