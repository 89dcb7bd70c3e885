"""The number of commits that a node has made to an external database, stored in its data directory.

A database that was restored from a backup, or that failed over to a lagging standby, looks consistent but has fewer
commits than this file records. The file is written after every commit and synced no later than the next save of the
lease state, which happens twice a second. If a power failure loses the latest count, peers still remember it.
"""

import os
import zlib
from pathlib import Path
from struct import Struct
from typing import Final

from ..platforms.files import O_BINARY
from ..platforms.fsync import sync_file
from .failures import corruption_error, data_loss_error

_RECORD: Final = Struct(">QI")  # commit count, checksum
_OFFSETS: Final = {"journal": 0, "leases": 512}
"""File offset of each schema's record. They are written by different threads, so each has its own sector."""


class CommitPositions:
    """The file that stores the commit counts, with one record per kind of schema."""

    def __init__(self, path: Path, node: int) -> None:
        self.path = path
        self._node = node

    def create(self, kind: str) -> None:
        """Create the file if necessary and reset the count for `kind` to zero."""
        self.path.touch(mode=0o600)
        self.write(kind, 0, sync=True)

    def read(self, kind: str) -> int:
        """Return the commit count. Raise `ForeignDatabase` if the file is missing, or `Corrupt` if it is invalid."""
        try:
            data = self.path.read_bytes()[_OFFSETS[kind] :][: _RECORD.size]
        except FileNotFoundError:
            raise data_loss_error(self.path, self._node, "is missing") from None
        if len(data) == _RECORD.size:
            count, stored_checksum = _RECORD.unpack(data)
            if stored_checksum == _checksum(count):
                return int(count)
        raise corruption_error(self.path, self._node, f"the commit count of the {kind} database is unreadable")

    def write(self, kind: str, count: int, *, sync: bool) -> None:
        """Record a commit count. With `sync`, flush the whole file, including earlier unsynced writes."""
        fd = os.open(self.path, os.O_WRONLY | O_BINARY)
        try:
            os.lseek(fd, _OFFSETS[kind], os.SEEK_SET)
            os.write(fd, _RECORD.pack(count, _checksum(count)))
            if sync:
                sync_file(fd)
        finally:
            os.close(fd)


def _checksum(count: int) -> int:
    return zlib.crc32(count.to_bytes(8, "big"))
