"""Flushes plain files and directories to the disk. SQLite flushes its own files: see the pragmas in `sqlite`."""

import errno
import os
import sys
from pathlib import Path
from typing import Final

if sys.platform != "win32":  # `lessor.fencing` loads this module there, too
    import fcntl

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)


def sync_file(descriptor: int) -> None:
    """Return once the file survives a power failure.

    On macOS `fsync` only hands the data to the drive, which may cache and reorder it. F_FULLFSYNC empties that cache.

    Raises:
        OSError: the data may not be on the disk.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems lack it. Any other error is final: a second sync could succeed without the data.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Return once the entries of a directory survive a power failure, such as that of a renamed file.

    Raises:
        OSError: they may not be on the disk.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
