"""Advisory locks on files. The operating system releases a lock when its file is closed or its process dies.

A lock on a whole file belongs to the open file. Unlike `fcntl` locks, two of them conflict even within one process, and
closing another descriptor for the same file does not release them.
"""

import errno
import struct
import sys
from pathlib import Path
from typing import Final

from .files import retry_while_open

HAS_RANGE_LOCKS: Final = sys.platform in ("linux", "darwin")
"""Whether a process can lock ranges of bytes, and another can ask about them without taking a lock."""

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    # `msvcrt.locking` has no shared locks, without which two processes that probe a lock would see each other.
    _kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
    _FAIL_IMMEDIATELY, _EXCLUSIVE = 1, 2
    _ERROR_LOCK_VIOLATION = 33

    _LOCKED_BYTE = 1 << 30
    """Nobody else can read a locked byte, so lock one far beyond the content."""

    class _Overlapped(ctypes.Structure):
        _fields_ = (
            ("internal", ctypes.c_size_t * 2),
            ("offset", wintypes.DWORD),
            ("offset_high", wintypes.DWORD),
            ("event", wintypes.HANDLE),
        )

    def _call(name: str, fd: int, *flags: int) -> None:
        handle, position = wintypes.HANDLE(msvcrt.get_osfhandle(fd)), _Overlapped(offset=_LOCKED_BYTE)
        if not getattr(_kernel32, name)(handle, *flags, 0, 1, 0, ctypes.byref(position)):
            code = ctypes.get_last_error()
            raise BlockingIOError if code == _ERROR_LOCK_VIOLATION else ctypes.WinError(code)

    def _lock(fd: int, *, shared: bool, wait: bool) -> None:
        _call("LockFileEx", fd, (0 if shared else _EXCLUSIVE) | (0 if wait else _FAIL_IMMEDIATELY))

    def unlock(fd: int) -> None:
        """Release a lock that is held."""
        _call("UnlockFileEx", fd)

    def try_process_lock(fd: int) -> bool:
        """Like `try_lock`, since there are no forked children to keep the lock from."""
        return try_lock(fd)

    def lock_range(fd: int, start: int, length: int) -> None:  # noqa: ARG001
        raise OSError(errno.ENOSYS, "see HAS_RANGE_LOCKS")

    unlock_range = lock_range

    def is_range_locked(fd: int, offset: int) -> bool:  # noqa: ARG001
        return False

else:
    import fcntl

    def _lock(fd: int, *, shared: bool, wait: bool) -> None:
        fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))

    def unlock(fd: int) -> None:
        """Release a lock that is held. Closing the file is not enough if another thread has forked."""
        fcntl.flock(fd, fcntl.LOCK_UN)

    def try_process_lock(fd: int) -> bool:
        """Like `try_lock`, but forked children do not inherit the lock, and it does not exclude other threads."""
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, PermissionError:
            return False
        return True

    def lock_range(fd: int, start: int, length: int) -> None:
        """Lock bytes, which need not exist, or raise OSError. Like `try_process_lock`, this belongs to the process."""
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)

    def unlock_range(fd: int, start: int, length: int) -> None:
        fcntl.lockf(fd, fcntl.LOCK_UN, length, start)

    def is_range_locked(fd: int, offset: int) -> bool:
        """Return whether another process has locked the byte at `offset`."""
        if sys.platform == "linux":  # the systems order the fields of `struct flock` differently
            layout, fields, type_index = "hhqqi0q", (fcntl.F_RDLCK, 0, offset, 1, 0), 0
        else:
            layout, fields, type_index = "qqihh", (offset, 1, 0, fcntl.F_RDLCK, 0), 3
        found = struct.unpack(layout, fcntl.fcntl(fd, fcntl.F_GETLK, struct.pack(layout, *fields)))
        return bool(found[type_index] != fcntl.F_UNLCK)


def lock(fd: int) -> None:
    """Wait for the exclusive lock on a file."""
    _lock(fd, shared=False, wait=True)


def try_lock(fd: int, *, shared: bool = False) -> bool:
    """Lock a file. Return False if it is taken."""
    try:
        _lock(fd, shared=shared, wait=False)
    except BlockingIOError:
        return False
    return True


def is_locked(path: Path) -> bool:
    """Return whether a file is locked exclusively. Asking can make a concurrent `try_lock` fail."""
    try:
        with retry_while_open(lambda: path.open("rb")) as file:
            if not try_lock(file.fileno(), shared=True):
                return True
            unlock(file.fileno())
    except FileNotFoundError:
        pass
    return False
