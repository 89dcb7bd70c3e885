"""Configures the C library's memory allocator for the process of a node."""

import ctypes
import sys
from typing import Final

M_ARENA_MAX: Final = -8
"""The option's number in glibc's malloc.h."""


def share_one_arena() -> None:
    """Let every thread reuse the memory that another one has freed. Call this before any thread starts.

    By default glibc keeps freed memory in an arena for each thread. The loop of a node moves to a new thread after each
    long turn, so the node would keep the peak memory of many such turns instead of that of one.
    """
    if sys.platform == "linux" and hasattr(libc := ctypes.CDLL(None), "gnu_get_libc_version"):
        libc.mallopt(M_ARENA_MAX, 1)
