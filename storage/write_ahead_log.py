"""Detects committed transactions lost from the middle of a write-ahead log, which SQLite does not check for.

SQLite replays its log up to the first frame with a bad checksum and ignores the rest, on the assumption that the last
transaction was torn by a crash. But every transaction is synced before the next one begins, so a bad frame that is
followed by *another* transaction was once intact and acknowledged. Dropping the votes in it would break a promise.

Corruption in the very last transaction is indistinguishable from a torn write and is treated as one. The same can
happen if the previous transaction's commit frame is lost, because the last two transactions then look like one.

File format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
"""

import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from .sidecars import wal_path

_HEADER: Final = struct.Struct(">8I")  # magic, version, page size, checkpoint, salt 1, salt 2, checksum 1, checksum 2
_FRAME: Final = struct.Struct(">6I")  # page number, database size (0 unless a commit frame), 2 salts, 2 checksums
_MAGIC: Final = 0x377F0682  # the low bit is set if checksums use big-endian words
_WORD_MASK: Final = 0xFFFFFFFF
PAGE_BYTES_MIN: Final = 512
SECTOR_BYTES: Final = 512
"""The smallest unit that a disk writes atomically."""

_FORMAT_VERSIONS: Final = slice(18, 20)
"""The bytes of an SQLite header that hold the journal mode: https://www.sqlite.org/fileformat2.html"""
_ROLLBACK_MODE: Final = b"\x01\x01"


def is_unopened(path: Path) -> bool:
    """Return whether a database is as a restore left it: in rollback mode, which a node changes when it opens it."""
    with path.open("rb") as file:
        return file.read(_FORMAT_VERSIONS.stop)[_FORMAT_VERSIONS] == _ROLLBACK_MODE


def has_stale_log(path: Path) -> bool:
    """Return whether a database has another database's log, which SQLite would apply to it."""
    try:
        return is_unopened(path) and wal_path(path).stat().st_size > 0
    except OSError:
        return False  # there is no log, or opening the database will report the problem


def find_corruption(path: Path) -> str | None:
    """Check the write-ahead log of a closed database. Return a description of the problem, or None if it is intact."""
    try:
        log = wal_path(path).read_bytes()
    except FileNotFoundError:
        return None
    if len(log) <= _HEADER.size or not log.strip(b"\0"):
        return None  # left by a crash before the log was first synced
    magic, _, page_bytes, _, salt1, salt2, *header_checksum = _HEADER.unpack_from(log)
    salt = (salt1, salt2)
    word_pair = struct.Struct(">2I" if magic & 1 else "<2I")
    checksum = _update_checksum(word_pair, log[:24], (0, 0))
    if magic & ~1 != _MAGIC or checksum != tuple(header_checksum) or page_bytes < PAGE_BYTES_MIN:
        return "its write-ahead log has an invalid header"
    step = _FRAME.size + page_bytes  # the size of one frame
    frames = [(offset, _FRAME.unpack_from(log, offset)) for offset in range(_HEADER.size, len(log) - step + 1, step)]
    for index, (offset, frame) in enumerate(frames):
        checksum = _update_checksum(word_pair, log[offset : offset + 8], checksum)
        checksum = _update_checksum(word_pair, log[offset + _FRAME.size : offset + step], checksum)
        checksum_matches = frame[4:] == checksum
        if checksum_matches and frame[2:4] == salt:
            continue
        if checksum_matches and _is_in_one_sector(offset):
            return f"frame {index + 1} of its write-ahead log has the wrong salt"
        remaining = (header for start, header in frames[index:] if header[2:4] == salt and _is_in_one_sector(start))
        if _spans_multiple_transactions(remaining):
            return f"frame {index + 1} of its write-ahead log is invalid, and later commits would be lost"
        return None  # the remaining frames predate the last log reset, or belong to the torn transaction
    return None


def _is_in_one_sector(offset: int) -> bool:
    """Return whether the frame header at `offset` lies within one sector, so that it cannot be torn."""
    return offset // SECTOR_BYTES == (offset + _FRAME.size - 1) // SECTOR_BYTES


def _spans_multiple_transactions(frames: Iterable[tuple[int, ...]]) -> bool:
    """Return whether these frames provably belong to more than one transaction.

    Only the last frame of a transaction carries the new database size, and no page appears twice before that frame.
    """
    commits = 0
    pages = set()
    for page, pages_after_commit, *_ in frames:
        if pages_after_commit:
            commits += 1
        elif page in pages:
            return True
        else:
            pages.add(page)
    return commits > 1


def _update_checksum(word_pair: struct.Struct, data: bytes, checksum: tuple[int, int]) -> tuple[int, int]:
    first, second = checksum
    for left, right in word_pair.iter_unpack(data):
        first = (first + left + second) & _WORD_MASK
        second = (second + right + first) & _WORD_MASK
    return first, second
