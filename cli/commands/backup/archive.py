"""The backup file format, written by `lessor backup` and read by `lessor restore`.

A backup has four parts: a magic line with the format version, a one-line JSON header, a snapshot of the state machine,
and a SHA-256 checksum of everything before it.
"""

import hashlib
import io
import json
import os
import re
import stat
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final

from ....core.errors import BadRequest, LessorError
from ....core.wire.requests import BackupChunk
from ....platforms.fsync import sync_directory, sync_file
from ...output import print_error
from ...tempdir import temporary_directory

FORMAT_VERSION: Final = 1

STANDARD_STREAM: Final = "-"
"""The file name that means stdout or stdin."""

MAGIC_LINE: Final = re.compile(rb"lessor backup (\d{1,9})\n")
GZIP_MAGIC: Final = b"\x1f\x8b"
LINE_BYTES_MAX: Final = 4096
CHECKSUM_BYTES: Final = 32


class BadBackup(LessorError):
    """The file is not a backup, or is truncated, corrupt or in an unsupported format."""


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """The JSON header of a backup.

    `slot` is the last log entry included, `bytes` is the size of the snapshot, and `made_at` is a Unix timestamp.
    """

    cluster: str
    cluster_id: int
    slot: int
    bytes: int
    made_at: int
    release: str


def write_backup(path: Path, header: BackupHeader, chunks: Iterable[BackupChunk], *, overwrite: bool) -> BackupHeader:
    """Write a backup file atomically and return its final header.

    If `path` is a symlink, write to its target. Raise BadRequest if the file exists and `overwrite` is False.
    """
    if not overwrite:
        require_absent(path)
    target = Path(os.path.realpath(path))
    with temporary_directory(".lessor-backup-", target.parent) as staging:
        temp_path = staging.path / target.name
        with os.fdopen(os.open(temp_path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b") as file:
            header = _assemble(file, header, chunks)
            file.flush()
            sync_file(file.fileno())
        if not overwrite:
            require_absent(path)
        temp_path.replace(target)
    try:
        sync_directory(target.parent)
    except OSError as error:  # some file systems cannot sync a directory
        print_error(
            "backup",
            f"cannot sync {target.parent} ({error.strerror}), so a power failure may lose the backup; run `sync`",
        )
    return header


def stream_backup(fd: int, header: BackupHeader, chunks: Iterable[BackupChunk]) -> BackupHeader:
    """Write a backup to a pipe or device and return its final header.

    The backup is buffered in memory first, because the transfer may restart and a stream cannot be rewound.
    """
    buffer = io.BytesIO()
    header = _assemble(buffer, header, chunks)
    with open(fd, "wb", closefd=False) as stream:
        stream.write(buffer.getbuffer())
    mode = os.fstat(fd).st_mode
    if stat.S_ISREG(mode) or stat.S_ISBLK(mode):
        sync_file(fd)
    return header


def _assemble(
    file: io.BufferedRandom | io.BytesIO, header: BackupHeader, chunks: Iterable[BackupChunk]
) -> BackupHeader:
    for chunk in chunks:
        if not chunk.offset:  # the transfer is starting or restarting
            header = replace(header, slot=chunk.slot, bytes=chunk.total)
            file.seek(0)
            file.truncate()
            file.write(f"lessor backup {FORMAT_VERSION}\n{json.dumps(asdict(header))}\n".encode())
        file.write(chunk.data)
    file.seek(0)
    digest = hashlib.file_digest(file, "sha256").digest()
    file.seek(0, os.SEEK_END)
    file.write(digest)
    return header


def read_backup(path: Path) -> tuple[BackupHeader, bytes]:
    """Read and verify a backup file, and return its header and snapshot. Raise BadBackup if it is invalid."""
    with path.open("rb") as file:
        return read_stream(file, str(path))


def read_stream(file: BinaryIO, name: str) -> tuple[BackupHeader, bytes]:
    """Like `read_backup`, but read from an open file or pipe. `name` identifies it in error messages."""
    magic_line = file.readline(LINE_BYTES_MAX)
    match = MAGIC_LINE.fullmatch(magic_line)
    if magic_line.startswith(GZIP_MAGIC):
        raise BadBackup(f"{name} is not a lessor backup: it is compressed; pipe it through `gzip -d`")
    if match is None:
        raise BadBackup(f"{name} is not a lessor backup: {'unrecognized first line' if magic_line else 'it is empty'}")
    if (version := int(match[1])) != FORMAT_VERSION:
        raise BadBackup(
            f"{name} has format version {version}, but this release only supports version {FORMAT_VERSION}; "
            "use the release that wrote it"
        )
    header_line = file.readline(LINE_BYTES_MAX)
    if (header := _parse_header(header_line)) is None:
        raise BadBackup(f"{name} is corrupt: invalid header; use another backup")
    body, expected_size = file.read(), header.bytes + CHECKSUM_BYTES
    if len(body) < expected_size:
        missing = expected_size - len(body)
        raise BadBackup(
            f"{name} is truncated: the last {missing} bytes are missing; copy it again or use another backup"
        )
    snapshot, checksum = body[:-CHECKSUM_BYTES], body[-CHECKSUM_BYTES:]
    if hashlib.sha256(magic_line + header_line + snapshot).digest() != checksum or len(body) > expected_size:
        raise BadBackup(f"{name} is corrupt: checksum mismatch; copy it again or use another backup")
    return header, snapshot


def _parse_header(line: bytes) -> BackupHeader | None:
    try:
        header = BackupHeader(**json.loads(line))
    except ValueError, TypeError, RecursionError:
        return None
    numbers = (header.cluster_id, header.slot, header.bytes, header.made_at)
    has_texts = {type(header.cluster), type(header.release)} == {str}
    return header if has_texts and all(type(number) is int and 0 <= number < 2**64 for number in numbers) else None


def require_absent(path: Path) -> None:
    """Raise BadRequest if `path` exists, even as a dangling symlink."""
    if path.exists() or path.is_symlink():
        raise BadRequest(f"{path} already exists; choose another name or pass --overwrite")
