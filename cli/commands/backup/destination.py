"""Where `lessor backup` writes: a file, which appears when it is complete, or stdout, a pipe or a device."""

import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ....core.errors import BadRequest
from ....core.wire.requests import BackupChunk
from .archive import STANDARD_STREAM, Contents, refuse_existing, stream_backup, write_backup


@dataclass(frozen=True, slots=True)
class Output:
    """A file that is still to be made, or a stream that is open as `descriptor`."""

    path: Path
    overwrite: bool = False
    descriptor: int | None = None
    is_stdout: bool = False

    @property
    def directory(self) -> Path | None:
        """The directory in which the file is made, None for a stream."""
        return Path(os.path.realpath(self.path)).parent if self.descriptor is None else None

    def write(self, described: Contents, chunks: Iterable[BackupChunk]) -> Contents:
        """Write the backup, and return what it contains."""
        if self.descriptor is None:
            return write_backup(self.path, described, chunks, overwrite=self.overwrite)
        return stream_backup(self.descriptor, described, chunks)


@contextmanager
def open_output(name: str, *, overwrite: bool) -> Iterator[Output]:
    """Check the destination. Open a pipe at once, so that its reader sees the end even if no backup can be made.

    Raises:
        BadRequest: it is a directory or a terminal, its directory is missing, or it needs `overwrite`.
        OSError: it cannot be opened.
    """
    path = Path(name)
    try:
        found = None if name == STANDARD_STREAM else path.stat()
    except (FileNotFoundError, NotADirectoryError):
        found = None
    if name == STANDARD_STREAM or (found is not None and _is_stdout(path, found)):
        yield Output(path, descriptor=_not_a_terminal(sys.stdout.fileno(), "stdout"), is_stdout=True)
        return
    mode = stat.S_IFREG if found is None else found.st_mode
    if stat.S_ISDIR(mode):
        raise BadRequest(f"{path} is a directory; name a file in it")
    if not overwrite and (stat.S_ISREG(mode) or stat.S_ISBLK(mode)):
        refuse_existing(path)
    if stat.S_ISREG(mode):
        output = Output(path, overwrite)
        if output.directory is not None and not output.directory.is_dir():
            raise BadRequest(f"there is no directory {output.directory}")
        yield output
        return
    descriptor = os.open(path, os.O_WRONLY | os.O_NOCTTY)
    try:
        yield Output(path, descriptor=_not_a_terminal(descriptor, name))
    finally:
        os.close(descriptor)


def _is_stdout(path: Path, found: os.stat_result) -> bool:
    """Return whether a path is a link like /dev/stdout, which leads to a regular file if stdout is redirected."""
    try:
        return path.is_symlink() and os.path.samestat(found, os.fstat(sys.stdout.fileno()))
    except (OSError, ValueError):  # stdout is closed
        return False


def _not_a_terminal(descriptor: int, name: str) -> int:
    if os.isatty(descriptor):
        raise BadRequest(f"{name} is a terminal, which would garble the backup; redirect it to a file or a pipe")
    return descriptor
