"""The file that `lessor backup` writes and `lessor restore` reads.

It begins with a line that names the format and its version, and a line of JSON that says what is in the file. Then come
the state, in the form of a snapshot, and the SHA-256 of everything before.
"""

import hashlib
import io
import json
import os
import re
import stat
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final

from ....core.errors import BadRequest, LessorError
from ....core.wire.requests import BackupChunk
from ...tempdir import temporary_directory

FORMAT: Final = 1
"""The version of the format."""

STANDARD_STREAM: Final = "-"
"""In place of the name of a file: stdout or stdin."""

FIRST_LINE: Final = re.compile(rb"lessor backup (\d{1,9})\n")
LINE_BYTES_MAX: Final = 4096
SUM_BYTES: Final = 32


class BadBackup(LessorError):
    """A file is no backup, or not a whole one."""


@dataclass(frozen=True, slots=True)
class Contents:
    """What a backup contains.

    `slot` is the last log entry in it, `bytes` the size of the state, and `made_at` the time in seconds since 1970.
    """

    cluster: str
    cluster_id: int
    slot: int
    bytes: int
    made_at: int
    release: str


def write_backup(path: Path, described: Contents, chunks: Iterable[BackupChunk], *, overwrite: bool) -> Contents:
    """Write the state into a new file, and return what it contains. The file appears only when it is complete.

    If `path` is a link, it stays one, and the file behind it is written.

    Raises:
        BadRequest: the file exists, and `overwrite` is False.
        OSError: it cannot be written.
    """
    from ....storage.fsync import sync_directory, sync_file

    if not overwrite:
        refuse_existing(path)
    target = Path(os.path.realpath(path))
    with temporary_directory(".lessor-backup-", target.parent) as made:
        part = made.path / target.name
        with os.fdopen(os.open(part, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b") as file:
            described = _assemble(file, described, chunks)
            file.flush()
            sync_file(file.fileno())
        if not overwrite:
            refuse_existing(path)
        part.replace(target)
    with suppress(OSError):  # not every file system can sync a directory
        sync_directory(target.parent)
    return described


def stream_backup(descriptor: int, described: Contents, chunks: Iterable[BackupChunk]) -> Contents:
    """Write the state to a pipe or device, and return what it contains.

    Nothing is written until all of it is here: the pieces may begin again, and a stream cannot take anything back.

    Raises:
        OSError: it cannot be written.
    """
    whole = io.BytesIO()
    described = _assemble(whole, described, chunks)
    with open(descriptor, "wb", closefd=False) as stream:
        stream.write(whole.getbuffer())
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISREG(mode) or stat.S_ISBLK(mode):
        from ....storage.fsync import sync_file

        sync_file(descriptor)
    return described


def _assemble(file: io.BufferedRandom | io.BytesIO, described: Contents, chunks: Iterable[BackupChunk]) -> Contents:
    for chunk in chunks:
        if not chunk.offset:
            described = replace(described, slot=chunk.slot, bytes=chunk.total)
            file.seek(0)
            file.truncate()
            file.write(f"lessor backup {FORMAT}\n{json.dumps(asdict(described))}\n".encode())
        file.write(chunk.data)
    file.seek(0)
    digest = hashlib.file_digest(file, "sha256").digest()
    file.seek(0, os.SEEK_END)
    file.write(digest)
    return described


def read_backup(path: Path) -> tuple[Contents, bytes]:
    """Return what a backup contains, and the state in it, after checking that the file is whole.

    Raises:
        BadBackup: it is no backup, damaged, cut off, or has a format of a later release.
        OSError: it cannot be read.
    """
    with path.open("rb") as file:
        return read_stream(file, str(path))


def read_stream(file: BinaryIO, name: str) -> tuple[Contents, bytes]:
    """Read a backup as `read_backup` does, from an open file or pipe. Errors call it `name`."""
    first = file.readline(LINE_BYTES_MAX)
    found = FIRST_LINE.fullmatch(first)
    if found is None:
        raise BadBackup(f"{name} is not a backup of lessor: {'its first line is wrong' if first else 'it is empty'}")
    if int(found[1]) != FORMAT:
        raise BadBackup(
            f"{name} has format {int(found[1])}, this release reads format {FORMAT}: use the release that wrote it"
        )
    second = file.readline(LINE_BYTES_MAX)
    rest = file.read()
    try:
        described = Contents(**json.loads(second))
        wanted = described.bytes + SUM_BYTES
    except (ValueError, TypeError):
        raise BadBackup(f"{name} is damaged: its second line is wrong; use another backup") from None
    if len(rest) < wanted:
        missing = wanted - len(rest)
        raise BadBackup(
            f"{name} is cut off: the last {missing} bytes are missing; copy it again, or use another backup"
        )
    if hashlib.sha256(first + second + rest[:-SUM_BYTES]).digest() != rest[-SUM_BYTES:] or len(rest) > wanted:
        raise BadBackup(f"{name} is damaged: its checksum is wrong; copy it again, or use another backup")
    return described, rest[:-SUM_BYTES]


def refuse_existing(path: Path) -> None:
    """Raise BadRequest if something has this name."""
    if path.exists() or path.is_symlink():
        raise BadRequest(f"{path} exists; choose another name, or add --overwrite")
