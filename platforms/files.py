"""File operations and locations that differ on Windows."""

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
lazy import shutil

O_BINARY: Final[int] = getattr(os, "O_BINARY", 0)
O_NOCTTY: Final[int] = getattr(os, "O_NOCTTY", 0)
O_NOFOLLOW: Final[int] = getattr(os, "O_NOFOLLOW", 0)
O_NONBLOCK: Final[int] = getattr(os, "O_NONBLOCK", 0)

OPEN_ELSEWHERE_TIMEOUT_S: Final = 2.0 if sys.platform == "win32" else 0.0
"""lessor's processes keep each other's files open for microseconds, and a virus scanner usually for under a second."""

OPEN_ELSEWHERE_POLL_S: Final = 0.005


class FreeSpace(NamedTuple):
    bytes: int
    inodes: int | None
    """None if the file system has no limit."""


def retry_while_open[T](operation: Callable[[], T]) -> T:
    """Run an operation on a file that other processes use too.

    Windows refuses to delete or replace a file that is open, and to open one that is being deleted or replaced.
    """
    deadline = time.monotonic() + OPEN_ELSEWHERE_TIMEOUT_S
    while True:
        try:
            return operation()
        except PermissionError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(OPEN_ELSEWHERE_POLL_S)


def wait_until_closed(path: Path) -> None:
    """Wait briefly for an exiting process to close a file, if that keeps it from being deleted."""
    if sys.platform == "win32":
        with suppress(OSError):
            retry_while_open(lambda: path.rename(path))


def find_state_directory() -> str:
    """Return the directory in which programs keep this user's state."""
    default = os.environ.get("LOCALAPPDATA") if sys.platform == "win32" else None
    return os.environ.get("XDG_STATE_HOME") or default or os.path.expanduser("~/.local/state")  # noqa: PTH111 - never raises


def measure_free_space(path: Path) -> FreeSpace:
    """Return what this user may still use of the file system that holds `path`."""
    if sys.platform == "win32":
        return FreeSpace(shutil.disk_usage(path).free, None)
    disk = os.statvfs(path)
    return FreeSpace(disk.f_bavail * disk.f_frsize, disk.f_favail if disk.f_files else None)
