"""Flushes regular files and directories to disk. SQLite syncs its own files; see the pragmas in `sqlite.py`."""

import errno
import os
import sys
from pathlib import Path
from typing import Final

if sys.platform != "win32":  # `lessor.fencing` imports this module on Windows too
    import fcntl

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)


def sync_file(fd: int) -> None:
    """Flush a file so that it survives a power failure.

    On macOS, `fsync` only hands the data to the drive, which may cache and reorder it. F_FULLFSYNC flushes that cache.

    Raises:
        OSError: the data may not have reached the disk.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems do not support F_FULLFSYNC. Any other error is fatal, because a second sync could
            # succeed even though the data was lost.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(fd)


def sync_directory(path: Path) -> None:
    """Flush a directory so that changes to its entries, such as a rename, survive a power failure."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(fd)
    finally:
        os.close(fd)
