"""Ties the lifetimes of parent and child processes together with prctl(2). Has an effect only on Linux."""

import ctypes
import os
import signal
import sys
from typing import Final

PR_SET_PDEATHSIG: Final = 1
PR_SET_CHILD_SUBREAPER: Final = 36

_libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None


def exit_with_parent(parent_pid: int) -> None:
    """Have the kernel kill this process when the thread that spawned it exits. Exit now if the parent is gone."""
    set_parent_death_signal()
    if os.getppid() != parent_pid:
        os._exit(0)


def set_parent_death_signal() -> None:
    """Request SIGKILL when the parent exits. The setting survives exec, but is cleared by fork."""
    if _libc is not None:
        _libc.prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)


def adopt_orphans() -> None:
    """Become a subreaper, so that orphaned descendants are reparented to this process and can still be tracked."""
    if _libc is not None:
        _libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
