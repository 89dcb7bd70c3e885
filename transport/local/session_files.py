"""Lets the node of a local directory ask the kernel which clients have died.

A client locks one file for its session, and the kernel releases that lock when the process ends. Every doubt counts as
life, so that the TTL applies: a file that is missing, empty, unreadable or a copy proves nothing.
"""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...platforms import native
from ...platforms.file_locks import try_lock, unlock
from ...platforms.files import O_BINARY, O_NOFOLLOW, O_NONBLOCK

FOLDER: Final = "node.sessions"

_NAME: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})-([0-9]{1,19})")

Attachment = tuple[int, int, int]
"""A session, how often it has been taken over, and the proof of the client that has it now."""


def _to_path(folder: Path, attachment: Attachment) -> Path:
    return folder / "-".join(map(str, attachment))


def _seal(fd: int) -> bytes:
    """Return what a file must contain to count. It is written under the lock, and does not fit a copy."""
    return b"%d\n" % os.fstat(fd).st_ino


class SessionFile:
    """A client's locked file."""

    def __init__(self, folder: Path, attachment: Attachment) -> None:
        """Create and lock the file, or raise OSError."""
        self._path = _to_path(folder, attachment)
        self._fd = fd = native.open_fd(self._path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY, 0o644)
        self._stat = os.fstat(fd)
        _open_files.add(self)
        try:
            if sys.platform != "win32":
                os.fchmod(fd, 0o644)  # the node may run as another user; the folder keeps strangers out
                os.set_inheritable(fd, True)  # an exec is not a death
            if try_lock(fd):
                native.write(fd, _seal(fd))
        except OSError:
            self.remove()
            raise

    def remove(self) -> None:
        """Withdraw the file, so that the end of this process no longer ends the session."""
        with suppress(OSError):  # if the seal cannot be broken, the lock must stay
            if self._is_open():
                os.ftruncate(self._fd, 0)
            self.close()
            self._path.unlink()

    def close(self) -> None:
        """Give up this process's share of the lock. Once no process has one, the node ends the session."""
        is_open = self._is_open()
        _open_files.discard(self)
        if is_open:
            native.close(self._fd)

    def _is_open(self) -> bool:
        with suppress(OSError):  # a child that was forked in C may have reused the descriptor since
            return self in _open_files and os.path.samestat(os.fstat(self._fd), self._stat)
        return False


_open_files: set[SessionFile] = set()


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
    try:
        names = os.listdir(folder)  # noqa: PTH208 - this runs several times a second
    except OSError:
        return
    for name in names:
        if (match := _NAME.fullmatch(name)) and (is_sealed := _probe(os.path.join(folder, name))) is not None:  # noqa: PTH118
            yield (int(match[1]), int(match[2]), int(match[3])), is_sealed


def _probe(path: str) -> bool | None:
    with suppress(OSError):
        fd = os.open(path, os.O_RDONLY | O_BINARY | O_NOFOLLOW | O_NONBLOCK)
        try:
            if not os.fstat(fd).st_size:  # its client may be about to lock it, which a probe would prevent
                return False
            if try_lock(fd, shared=True):
                is_sealed = os.read(fd, 64) == _seal(fd)
                unlock(fd)
                return is_sealed
        finally:
            os.close(fd)
    return None
