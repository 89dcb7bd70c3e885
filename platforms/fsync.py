"""Flushes regular files and directories to disk. SQLite syncs its own files; see `storage/sqlite.py`."""

import errno
import logging
import os
import sys
from functools import cache
from pathlib import Path
from typing import Final

if sys.platform != "win32":
    import fcntl

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)

log = logging.getLogger("lessor.storage.fsync")


def sync_file(fd: int) -> None:
    """Flush a file that is open for writing, so that it survives a power failure.

    On macOS, `fsync` only hands the data to the drive, which may cache and reorder it. F_FULLFSYNC flushes that cache.

    Raises:
        OSError: the data may not have reached the disk.
    """
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems do not support F_FULLFSYNC. Any other error is fatal, because a second sync could
            # succeed even though the data was lost.
            if error.errno not in _UNSUPPORTED:
                raise
            _warn_no_full_sync()
        else:
            return
    os.fsync(fd)


@cache  # once per process
def _warn_no_full_sync() -> None:
    log.warning("the file system lacks F_FULLFSYNC, so a power failure may lose recent writes; use a local disk")


def sync_directory(path: Path) -> None:
    """Flush a directory so that changes to its entries, such as a rename, survive a power failure."""
    if sys.platform == "win32":  # Python cannot open a directory there; like SQLite, rely on the journal of NTFS
        return
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(fd)
    finally:
        os.close(fd)
