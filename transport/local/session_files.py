"""Asks the kernel which clients have died, for the node of a local directory or for a `session_directory`.

A client locks one file for its session, and the kernel releases that lock when the process ends. Every doubt counts as
life, so that the TTL applies: a file that is missing, empty, unreadable or a copy proves nothing, and neither does
one on a file system that may not enforce locks.
"""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ...platforms import native
from ...platforms.file_locks import try_lock, unlock
from ...platforms.file_systems import require_reliable_locks
from ...platforms.files import O_BINARY, O_NOFOLLOW, O_NONBLOCK
from ...platforms.posix import register_at_fork

FOLDER: Final = "node.sessions"

SECOND_NODE_RISK: Final = "a second node could start there, and then two processes could hold the same lock"
SECOND_NODE_REMEDY: Final = "stop the programs that use the directory, and move it to a local disk or a named volume"
"""For a local directory that `require_reliable_locks` rejects. Clients that moved one by one would not share locks."""

_NAME: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})-([0-9]{1,19})")

_ATTEMPTS_MAX: Final = 100
"""A program that never stops forking gets its file anyway. At worst, the TTL then applies after its death."""

Attachment = tuple[int, int, int]
"""A session, how often it has been taken over, and the proof of the client that has it now."""


def _to_path(folder: Path, attachment: Attachment) -> Path:
    return folder / "-".join(map(str, attachment))


def _seal(fd: int, origin: bytes) -> bytes:
    """Return what a file must begin with to count. It is written under the lock, and does not fit a copy.

    A local directory needs no `origin`, because its clients reach their node through the same kernel.
    """
    stat = os.fstat(fd)
    return b"%s %d %d\n" % (origin, stat.st_dev, stat.st_ino) if origin else b"%d\n" % stat.st_ino


def create_local_file(folder: Path, attachment: Attachment) -> SessionFile:
    require_reliable_locks(folder)
    return SessionFile(_to_path(folder, attachment), 0o644)  # the node may be another user; the folder keeps others out


class SessionFile:
    """A client's locked file."""

    def __init__(self, path: Path, mode: int, origin: bytes = b"", secret: bytes = b"") -> None:
        """Create and lock the file, or raise OSError."""
        self._path = path
        fd = self._create(mode)
        try:
            if sys.platform != "win32":
                os.fchmod(fd, mode)
                os.set_inheritable(fd, True)  # an exec is not a death
            if try_lock(fd):
                native.write(fd, _seal(fd, origin) + secret)  # a partial file proves no death, so the TTL applies
        except OSError:
            self.remove()
            raise

    def _create(self, mode: int) -> int:
        """A child that another thread forks before the file is listed would never close it, and so share its lock."""
        for attempts_left in reversed(range(_ATTEMPTS_MAX)):
            forks_ended = _forks.ended
            self._fd = native.open_fd(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY, mode)
            self._stat = os.fstat(self._fd)
            _open_files.add(self)
            if _forks.begun == forks_ended or not attempts_left:
                break
            self.remove()
        return self._fd

    def remove(self) -> None:
        """Withdraw the file, so that the end of this process no longer ends the session."""
        with suppress(OSError):  # if the seal cannot be broken, the lock must stay
            if self._is_open():
                os.ftruncate(self._fd, 0)
            self.close()
            self._path.unlink()

    def withdraw(self) -> None:
        """Like `remove`, but keep the inode until `close`. A restored copy could otherwise get it, and fit the seal."""
        if sys.platform == "win32":
            self.remove()  # an open file cannot be deleted there
        else:
            with suppress(OSError):
                if self._is_open():
                    os.ftruncate(self._fd, 0)
                    os.set_inheritable(self._fd, False)
                self._path.unlink()

    def close(self) -> None:
        """Give up this process's share of the lock. Once no process has one, the client counts as dead."""
        is_open = self._is_open()
        _open_files.discard(self)
        if is_open:
            native.close(self._fd)

    def _is_open(self) -> bool:
        with suppress(OSError):  # a child that was forked in C may have reused the descriptor since
            return self in _open_files and os.path.samestat(os.fstat(self._fd), self._stat)
        return False


class _Forks:
    """Counts this process's forks. Other threads can run between a fork and its hooks, so both ends are counted."""

    begun = ended = 0

    def begin(self) -> None:
        self.begun += 1

    def end(self) -> None:
        self.ended += 1

    def end_all(self) -> None:
        self.ended = self.begun


_open_files: set[SessionFile] = set()
_forks: Final = _Forks()

register_at_fork(before=_forks.begin, after_in_parent=_forks.end, after_in_child=_forks.end_all)


def close_inherited_files() -> None:
    """In a forked child, stop keeping the parent's sessions alive."""
    for file in list(_open_files):
        file.close()


def find_dead(folder: Path) -> list[Attachment]:
    """Return the clients whose processes have certainly ended."""
    return sorted(attachment for attachment, is_sealed in _scan(folder) if is_sealed)


def remove_files(folder: Path, attachments: list[Attachment]) -> None:
    for attachment in attachments:
        with suppress(OSError):  # the next scan finds it again
            _to_path(folder, attachment).unlink()


def remove_unsealed(folder: Path) -> None:
    """Delete copies, and what clients left half done. At worst, a client that is starting falls back on its TTL."""
    remove_files(folder, [attachment for attachment, is_sealed in _scan(folder) if not is_sealed])


def _scan(folder: Path) -> Iterator[tuple[Attachment, bool]]:
    """Yield each file that is empty or unlocked, and whether it is sealed."""
    for name in list_names(folder):
        if (match := _NAME.fullmatch(name)) and (file := read_unlocked(os.path.join(folder, name))) is not None:  # noqa: PTH118
            yield (int(match[1]), int(match[2]), int(match[3])), file.is_sealed and not file.secret


def list_names(folder: Path) -> list[str]:
    """Return the names of the files to examine. There are none if a live client's file could appear to be unlocked."""
    try:
        require_reliable_locks(folder)  # each time, because the folder may have been replaced
        return os.listdir(folder)  # noqa: PTH208 - this runs several times a second
    except OSError:
        return []


class UnlockedFile(NamedTuple):
    is_sealed: bool
    secret: bytes = b""  # what follows the seal


def read_unlocked(path: str, origin: bytes = b"") -> UnlockedFile | None:
    """Read a file that is empty or unlocked. Return None if it is locked or unreadable."""
    with suppress(OSError):
        fd = native.open_fd(path, os.O_RDONLY | O_BINARY | O_NOFOLLOW | O_NONBLOCK)
        try:
            if not os.fstat(fd).st_size:  # its client may be about to lock it, which a probe would prevent
                return UnlockedFile(False)
            if try_lock(fd, shared=True):
                content, seal = native.read(fd, 256), _seal(fd, origin)
                unlock(fd)
                return UnlockedFile(True, content[len(seal) :]) if content.startswith(seal) else UnlockedFile(False)
        finally:
            native.close(fd)
    return None
