"""Ties a process to its parent on Linux: it ends when the parent ends, however that happens."""

import ctypes
import os
import signal
import sys
from typing import Final

PR_SET_PDEATHSIG: Final = 1
PR_SET_CHILD_SUBREAPER: Final = 36

_libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None


def end_with_parent(parent: int) -> None:
    """Have the kernel kill this process when the thread that started it ends, or exit now if it has ended already.

    Linux only. Elsewhere this process continues after its parent was killed.
    """
    ask_to_die_with_parent()
    if os.getppid() != parent:
        os._exit(0)


def ask_to_die_with_parent() -> None:
    """Have the kernel send SIGKILL when the parent ends. That stays in force after an exec, but not after a fork."""
    if _libc is not None:
        _libc.prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)


def adopt_orphans() -> None:
    """Become the parent of every descendant whose own parent ends, so that it stays in reach."""
    if _libc is not None:
        _libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


# Configures the C library's memory allocator for the process of a node.

M_ARENA_MAX: Final = -8
"""The option's number in glibc's malloc.h."""


def share_one_arena() -> None:
    """Let every thread reuse the memory that another one has freed. Call this before any thread starts.

    By default glibc keeps freed memory in an arena for each thread. The loop of a node moves to a new thread after each
    long turn, so the node would keep the peak memory of many such turns instead of that of one.
    """
    if sys.platform == "linux" and hasattr(libc := ctypes.CDLL(None), "gnu_get_libc_version"):
        libc.mallopt(M_ARENA_MAX, 1)
