"""How many commits a node has seen succeed in an external database, in a file of its data directory.

A database that was restored from a backup, or whose standby took over without the last commits, looks correct. But it
has fewer commits than this file says. The file is written after each commit. It reaches the disk at the latest with the
next save of the lease state, which happens twice a second. Peers remember what it may lack after a power failure.
"""

import os
import zlib
from pathlib import Path
from struct import Struct
from typing import Final

from .failures import damaged, lost
from .fsync import sync_file

_RECORD: Final = Struct(">QI")
_PLACES: Final = {"journal": 0, "leases": 512}
"""Where the count of each kind of tables is: in different sectors, since two threads write them."""


class CommitMarks:
    """The open file. Each kind of tables has its own thread."""

    def __init__(self, path: Path, node: int) -> None:
        """Nothing is opened yet."""
        self.path = path
        self._node = node

    def create(self, kind: str) -> None:
        """Create the file if it is missing, and note that there is no commit yet."""
        self.path.touch(mode=0o600)
        self.write(kind, 0, sync=True)

    def read(self, kind: str) -> int:
        """Return how many commits were seen.

        Raises:
            ForeignDatabase: the file is missing.
            Corrupt: it is damaged.
        """
        try:
            data = self.path.read_bytes()[_PLACES[kind] :][: _RECORD.size]
        except FileNotFoundError:
            raise lost(self.path, self._node, "is missing") from None
        if len(data) == _RECORD.size:
            count, stored = _RECORD.unpack(data)
            if stored == _checksum(count):
                return int(count)
        raise damaged(self.path, self._node, f"it does not say how many commits the {kind} database has")

    def write(self, kind: str, count: int, *, sync: bool) -> None:
        """Note a commit. `sync`: also those noted before are on disk when this returns."""
        file = os.open(self.path, os.O_WRONLY)
        try:
            os.pwrite(file, _RECORD.pack(count, _checksum(count)), _PLACES[kind])
            if sync:
                sync_file(file)
        finally:
            os.close(file)


def _checksum(count: int) -> int:
    return zlib.crc32(count.to_bytes(8, "big"))
