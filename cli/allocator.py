"""Tunes glibc's memory allocator for a node process."""

import ctypes
import sys
from typing import Final

M_ARENA_MAX: Final = -8  # from glibc's malloc.h


def use_single_arena() -> None:
    """Let every thread reuse memory freed by the others. Must be called before any thread starts.

    By default glibc keeps freed memory in per-thread arenas. A node's event loop moves to a new thread whenever an
    actor blocks it for too long, so the node would otherwise retain the combined peak memory of all those threads.
    """
    if sys.platform == "linux" and hasattr(libc := ctypes.CDLL(None), "gnu_get_libc_version"):
        libc.mallopt(M_ARENA_MAX, 1)
