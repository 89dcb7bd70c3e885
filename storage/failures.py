"""The errors of a node's storage: each names the file, the cause and the remedy."""

import errno
import os
import sqlite3
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from ..core.errors import Corrupt, ForeignDatabase, LessorError


class StorageFailed(LessorError):
    """A file of this node could not be read or written: a full disk, missing rights, a failing device.

    The node stops. What it was writing may or may not be there when it starts again. A failed sync is never repeated:
    the operating system reports a lost page only once, and the next sync succeeds.
    """

    indefinite = True

    cause = ""
    """The message without its remedy, which is for a node. It is empty if the two cannot be separated."""


class StorageForbidden(StorageFailed):
    """The node's user has no access to a file or directory, or it is read-only. An operator must change that."""


class DirectoryInUse(ForeignDatabase):
    """Another process has the data directory open. It may be this node's last process, which is still ending."""


_REMEDIES: Final = {
    sqlite3.SQLITE_FULL: "the disk is full: make room, then start the node again",
    sqlite3.SQLITE_IOERR_SHMSIZE: "the disk is full: make room, then start the node again",  # as reported at a start
    sqlite3.SQLITE_IOERR: (
        "the disk reports an error, or a quota or a limit on the size of files is reached: read the kernel's log, "
        "fix the cause, then start the node again"
    ),
    sqlite3.SQLITE_CANTOPEN: "let the node's user read and write this file and its directory, then start it again",
    sqlite3.SQLITE_PERM: "let the node's user read and write this file and its directory, then start it again",
    sqlite3.SQLITE_READONLY: "let the node's user write this file and its directory, then start it again",
    sqlite3.SQLITE_BUSY: "another program works on this file: end it, then start the node again",
    sqlite3.SQLITE_LOCKED: "another program works on this file: end it, then start the node again",
    sqlite3.SQLITE_PROTOCOL: "another program works on this file: end it, then start the node again",
    sqlite3.SQLITE_NOMEM: "the machine is out of memory: give it more, then start the node again",
}
_SHORTAGES: Final[dict[int | None, str]] = {
    errno.ENOSPC: "the disk is full: make room",
    errno.EDQUOT: "the disk quota of the node's user is used up: make room or raise it",
    errno.EMFILE: "raise the limit on open files (LimitNOFILE or `ulimit -Hn`)",
    errno.ENFILE: "the machine has too many open files: close some, or raise fs.file-max",
}
_DAMAGE: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_FORBIDDEN: Final = (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_READONLY)
_FORBIDDEN_ERRNO: Final = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOENT, errno.ENOTDIR, errno.EISDIR)


def exclusion_advice(node: int) -> str:
    """Return what to do with a node whose promises are lost."""
    steps = f"start it there with --join, and run `lessor member replace {node}`"
    return f'replace node {node} by one with an empty directory (docs/operations.md, "A lost node"): {steps}'


def damaged(name: Path | str, node: int, what: str) -> Corrupt:
    """Return the error for a file or database of `node` with impossible contents."""
    return Corrupt(
        f"{name} is damaged: {what}. Do not restore it from a copy, which would lack the node's later promises: "
        + exclusion_advice(node)
    )


def lost(name: Path | str, node: int, what: str) -> ForeignDatabase:
    """Return the error for stored data of which a part is missing or does not match the others."""
    return ForeignDatabase(
        f"{name} {what}: it was lost or replaced by a copy. The promises of node {node} are lost, so it must "
        f"not come back as node {node}: {exclusion_advice(node)}"
    )


def failed(error: BaseException, path: Path, node: int, doing: str, *, reading: bool) -> LessorError:
    """Return the error for an SQLite failure: `Corrupt` if the data read makes no sense, else `StorageFailed`.

    `doing` completes the sentence "cannot ... FILE". An error without a known external cause counts as damage if the
    file was being read, since our statements are constant and match the schema.
    """
    code = getattr(error, "sqlite_errorcode", None)  # missing in Python's own errors, as for text not in UTF-8
    primary = None if code is None else code & 0xFF
    remedy = None if code is None else _REMEDIES.get(code) or _REMEDIES.get(code & 0xFF)
    if primary in _DAMAGE or (reading and remedy is None):
        return damaged(path, node, str(error))
    name = getattr(error, "sqlite_errorname", type(error).__name__)
    cause = f"cannot {doing} {path}: {error} ({name})"
    if primary in _FORBIDDEN:
        # SQLite reports missing rights and a shortage that passes with the same code.
        obstacle = _obstacle_to_creating(path.parent)
        if obstacle is not None and obstacle.errno not in _FORBIDDEN_ERRNO:
            cause = f"cannot {doing} {path}: {obstacle.strerror}"
            return _error(StorageFailed, cause, _shortage_remedy(obstacle, path.parent))
        if obstacle is not None or primary != sqlite3.SQLITE_CANTOPEN or not _is_accessible(path):
            return _error(StorageForbidden, cause, remedy)
        remedy = "its permissions are right, so the cause may have passed: start the node again"
    return _error(StorageFailed, cause, remedy)


def unusable(error: OSError, path: Path) -> StorageFailed:
    """Return the error for a data directory that cannot be used."""
    cause = f"cannot use the data directory {path}: {error.strerror}"
    if error.errno in _FORBIDDEN_ERRNO:
        return _error(StorageForbidden, cause, "let the node's user read and write it, or give --data another one")
    return _error(StorageFailed, cause, f"{_shortage_remedy(error, path)}, or give --data another one")


def _error(kind: type[StorageFailed], cause: str, remedy: str | None) -> StorageFailed:
    error = kind(f"{cause}; {remedy or 'the node stops, start it again'}")
    error.cause = cause
    return error


def _obstacle_to_creating(directory: Path) -> OSError | None:
    """Return why no file can be created in a directory, None if one can.

    The database itself is not tried: closing a descriptor of it would release the locks of the whole process.
    """
    try:
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        return error
    return None


def _is_accessible(path: Path) -> bool:
    """Return whether a database, and the files that SQLite keeps beside it, can be read and written."""
    beside = [file for part in ("-wal", "-shm") if os.path.lexists(file := Path(f"{path}{part}"))]
    return all(file.is_file() and os.access(file, os.R_OK | os.W_OK) for file in (path, *beside))


def _shortage_remedy(error: OSError, directory: Path) -> str:
    if error.errno == errno.ENOSPC and _lacks_inodes(directory):
        return "the disk is full, it has no inodes left (see `df -i`): delete files, then start the node again"
    return f"{_SHORTAGES.get(error.errno, 'fix the cause')}, then start the node again"


def _lacks_inodes(directory: Path) -> bool:
    for path in (directory, *directory.parents):  # the directory itself may be what could not be created
        with suppress(OSError):
            disk = os.statvfs(path)
            return disk.f_files > 0 and disk.f_favail == 0
    return False
