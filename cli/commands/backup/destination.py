"""Backup destinations: a regular file, which is written atomically, or a stream (stdout, a pipe or a device)."""

import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ....core.errors import BadRequest
from ....core.wire.requests import BackupChunk
from ....platforms.files import O_NOCTTY
from .archive import STANDARD_STREAM, BackupHeader, require_absent, stream_backup, write_backup


@dataclass(frozen=True, slots=True)
class Destination:
    """A file to be created or, if `fd` is set, an open stream."""

    path: Path
    overwrite: bool = False
    fd: int | None = None
    is_stdout: bool = False

    @property
    def directory(self) -> Path | None:
        """The directory that will contain the file, or None for a stream."""
        return Path(os.path.realpath(self.path)).parent if self.fd is None else None

    def write(self, header: BackupHeader, chunks: Iterable[BackupChunk]) -> BackupHeader:
        if self.fd is None:
            return write_backup(self.path, header, chunks, overwrite=self.overwrite)
        return stream_backup(self.fd, header, chunks)


@contextmanager
def open_destination(name: str, *, overwrite: bool) -> Iterator[Destination]:
    """Validate the destination and open it if it is a stream.

    Pipes are opened up front so that the reader sees EOF even if the backup fails.

    Raises:
        BadRequest: the destination is a directory or a terminal, its parent directory is missing, or it exists and
            `overwrite` is False.
    """
    path = Path(name)
    try:
        file_stat = None if name == STANDARD_STREAM else path.stat()
    except FileNotFoundError, NotADirectoryError:
        file_stat = None
    if name == STANDARD_STREAM or (file_stat is not None and _is_stdout(path, file_stat)):
        yield Destination(path, fd=_reject_terminal(sys.stdout.fileno(), "stdout"), is_stdout=True)
        return
    mode = stat.S_IFREG if file_stat is None else file_stat.st_mode
    if stat.S_ISDIR(mode):
        raise BadRequest(f"{path} is a directory; specify a file name")
    if not overwrite and (stat.S_ISREG(mode) or stat.S_ISBLK(mode)):
        require_absent(path)
    if stat.S_ISREG(mode):
        destination = Destination(path, overwrite)
        if destination.directory is not None and not destination.directory.is_dir():
            raise BadRequest(f"no such directory: {destination.directory}")
        yield destination
        return
    fd = os.open(path, os.O_WRONLY | O_NOCTTY)
    try:
        yield Destination(path, fd=_reject_terminal(fd, name))
    finally:
        os.close(fd)


def _is_stdout(path: Path, file_stat: os.stat_result) -> bool:
    """Detect symlinks such as /dev/stdout, which resolve to a regular file when stdout is redirected."""
    try:
        return path.is_symlink() and os.path.samestat(file_stat, os.fstat(sys.stdout.fileno()))
    except OSError, ValueError:  # stdout is closed
        return False


def _reject_terminal(fd: int, name: str) -> int:
    if os.isatty(fd):
        raise BadRequest(f"{name} is a terminal and cannot receive a binary backup; redirect it to a file or a pipe")
    return fd
