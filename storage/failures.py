"""Storage errors. Each message states the file, the cause and the remedy."""

import errno
import os
import sqlite3
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from ..core.errors import Corrupt, ForeignDatabase, LessorError
from ..platforms.files import measure_free_space
from ..platforms.users import can_access, describe_os_error
from .sidecars import list_sidecars, locate


class StorageFailed(LessorError):
    """One of the node's files could not be read or written, e.g. due to a full disk, permissions or a failing device.

    The node stops, and the write that was in progress may or may not survive a restart. A failed sync is never retried:
    the operating system reports a lost page only once, so the retry would appear to succeed.
    """

    __module__ = "lessor"
    indefinite = True

    cause = ""
    """The message minus its remedy (remedies apply only to a running node). Empty if the two cannot be separated."""


class StorageForbidden(StorageFailed):
    """The node's user lacks a permission, or the store is configured in an unsafe way. This requires an operator."""


class DirectoryInUse(ForeignDatabase):
    """Another process has the data directory open, possibly a previous run of this node that is still exiting."""

    __module__ = "lessor"


class UnfinishedRestore(ForeignDatabase):
    """A restore has begun to replace the files of the data directory."""


class AdvisedMessage(str):
    """An error's message whose last sentences advise the operator of a node, and would mislead anyone else.

    The message has the field, rather than the error, because errors of several classes carry such advice, and a failed
    database repeats its error from the arguments alone.
    """

    __slots__ = ("problem",)
    problem: str

    def __new__(cls, problem: str, advice: str) -> Self:
        message = super().__new__(cls, f"{problem}. {advice}")
        message.problem = problem
        return message

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as plain text, which every release can load."""
        return str, (str(self),)


def describe_problem(error: LessorError) -> str:
    """Return an error's message, without the advice if it is an `AdvisedMessage`."""
    match error.args:
        case (AdvisedMessage(problem=problem),):
            return problem
        case _:
            return str(error)


_DISK_FULL: Final = "the disk is full; free up space and restart the node. Never delete its files, not even a -wal file"
_NO_ACCESS: Final = "grant the node's user read and write access to this file and its directory, then restart the node"
_LOCKED: Final = "another program is using this file; stop it and restart the node"

_SQLITE_REMEDIES: Final = {
    sqlite3.SQLITE_FULL: _DISK_FULL,
    sqlite3.SQLITE_IOERR_SHMSIZE: _DISK_FULL,  # this is how SQLite reports a full disk at startup
    sqlite3.SQLITE_IOERR: (
        "the disk reported an error, or a quota or file size limit was reached; check the kernel log, fix the cause "
        "and restart the node"
    ),
    sqlite3.SQLITE_CANTOPEN: _NO_ACCESS,
    sqlite3.SQLITE_PERM: _NO_ACCESS,
    sqlite3.SQLITE_READONLY: "grant the node's user write access to this file and its directory, then restart the node",
    sqlite3.SQLITE_BUSY: _LOCKED,
    sqlite3.SQLITE_LOCKED: _LOCKED,
    sqlite3.SQLITE_PROTOCOL: _LOCKED,
    sqlite3.SQLITE_NOMEM: "the machine is out of memory; free up or add memory and restart the node",
}
_EXHAUSTION_REMEDIES: Final[dict[int | None, str]] = {
    errno.ENOSPC: "the disk is full; free up space without deleting a node's files",
    errno.EDQUOT: "the node's user has exceeded its disk quota; raise the quota, or delete files other than a node's",
    errno.EROFS: "the file system is read-only; check the kernel log, and mount it read-write",
    errno.EMFILE: "raise the open file limit (LimitNOFILE or `ulimit -Hn`)",
    errno.ENFILE: "the machine has too many open files; close some or raise fs.file-max",
}
_CORRUPTION_CODES: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_ACCESS_CODES: Final = (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_READONLY)
_ACCESS_ERRNOS: Final = (errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR, errno.EISDIR)


ANOTHER_DIRECTORY: Final = (
    "point --data at another directory (on an empty one, a node that has run before needs --join, or it could grant "
    "locks that are already held)"
)


def advise_replacing_first(node: int | None) -> str:
    """Return the advice for someone who may be restoring one member of a cluster that still works."""
    return (
        "If `lessor status` shows a leader among the other nodes, do not restore: start this node with --join on an "
        f"empty directory, and run `lessor member replace {node or 'ID'}`, which loses nothing"
    )


def replacement_advice(node: int) -> str:
    """Return instructions for replacing a node that has lost its promises."""
    steps = f"start it with --join, then run `lessor member replace {node}`"
    alone = "if it is the only node, or no majority has its data, restore a backup instead; see `lessor restore --help`"
    return f"replace node {node} using an empty directory: {steps} ({alone})"


def corruption_error(name: Path | str, node: int, detail: str) -> Corrupt:
    """Build the error for a file or database whose contents are invalid."""
    advice = f"Do not restore it from a copy, which would lack the node's later promises; {replacement_advice(node)}"
    return Corrupt(AdvisedMessage(f"{name} is corrupt: {detail}", advice))


def data_loss_error(name: Path | str, node: int, problem: str) -> ForeignDatabase:
    """Build the error for a file or database that is missing or does not match the rest of the node's data."""
    advice = f"Node {node} has lost its promises, so it must not rejoin as node {node}; {replacement_advice(node)}"
    return ForeignDatabase(AdvisedMessage(f"{name} {problem}: it was lost or replaced with a copy", advice))


def translate_sqlite_error(error: BaseException, path: Path, node: int, action: str, *, reading: bool) -> LessorError:
    """Convert an SQLite error into `Corrupt` if the data is invalid, and into `StorageFailed` otherwise.

    `action` is the verb in "cannot <action> <file>". A read error with no known external cause counts as corruption,
    because all statements are constant and match the schema.
    """
    code = getattr(error, "sqlite_errorcode", None)  # absent if Python raised the error, e.g. for invalid UTF-8
    primary_code = None if code is None else code & 0xFF
    remedy = None if code is None else _SQLITE_REMEDIES.get(code) or _SQLITE_REMEDIES.get(code & 0xFF)
    if primary_code in _CORRUPTION_CODES or (reading and remedy is None):
        return corruption_error(path, node, str(error))
    error_name = getattr(error, "sqlite_errorname", type(error).__name__)
    cause = f"cannot {action} {path}: {error} ({error_name})"
    if primary_code in _ACCESS_CODES:
        # SQLite uses the same code for missing permissions and for transient resource exhaustion.
        probe_error = _probe_directory(directory := locate(path).parent)
        if probe_error is not None and probe_error.errno not in _ACCESS_ERRNOS:
            cause = f"cannot {action} {path}: {probe_error.strerror}"
            return _build_error(StorageFailed, cause, _exhaustion_remedy(probe_error, directory))
        if probe_error is not None or primary_code != sqlite3.SQLITE_CANTOPEN or not _is_accessible(path):
            return _build_error(StorageForbidden, cause, remedy)
        remedy = "its permissions are correct, so the problem may have been transient; restart the node"
    return _build_error(StorageFailed, cause, remedy)


def translate_os_error(error: OSError, path: Path) -> StorageFailed:
    """Convert an error raised while accessing the data directory into `StorageFailed`."""
    cause = f"cannot use the data directory {path}: {describe_os_error(error)}"
    alternative = f"or {ANOTHER_DIRECTORY}"
    if error.errno in _ACCESS_ERRNOS:
        return _build_error(StorageForbidden, cause, f"grant the node's user read and write access, {alternative}")
    return _build_error(StorageFailed, cause, f"{_exhaustion_remedy(error, path)}, {alternative}")


def _build_error(error_class: type[StorageFailed], cause: str, remedy: str | None) -> StorageFailed:
    error = error_class(f"{cause}; {remedy or 'the node is shutting down and must be restarted'}")
    error.cause = cause
    return error


def _probe_directory(directory: Path) -> OSError | None:
    """Try to create a file in `directory` and return the resulting error, if any.

    Do not probe the database file itself: closing any descriptor for it releases the process's POSIX locks on it.
    """
    try:
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        return error
    return None


def _is_accessible(path: Path) -> bool:
    """Return whether a database and its SQLite sidecar files are readable and writable."""
    sidecars = filter(os.path.lexists, list_sidecars(path))
    return all(file.is_file() and can_access(file, os.R_OK | os.W_OK) for file in (path, *sidecars))


def _exhaustion_remedy(error: OSError, directory: Path) -> str:
    if error.errno == errno.ENOSPC and _is_out_of_inodes(directory):
        return "the disk has no inodes left (see `df -i`); delete some files, then restart the node"
    return f"{_EXHAUSTION_REMEDIES.get(error.errno, 'fix the cause')}, then restart the node"


def _is_out_of_inodes(directory: Path) -> bool:
    for path in (directory, *directory.parents):  # creating the directory itself may be what failed
        with suppress(OSError):
            return measure_free_space(path).inodes == 0
    return False
