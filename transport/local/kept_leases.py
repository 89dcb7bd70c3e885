"""How a holder proves that it lives, and learns how far the node of its local directory has renewed its leases.

Each session has a *proof file*, in which its client locks the byte at the token of each lease that is to be kept. These
locks belong to the process: no child inherits them, and an exec or a death ends them. Setting one touches no disk.
A second lock can give a lease a time limit, by covering all later times in a region that its token selects.

The kernel scans all of a file's locks for each question, and merges only adjacent ones. A session with many leases
therefore puts the rest into *overflow files*, which their tokens select.

The node replaces one file of deadlines as a whole, so a reader never sees part of a value. All times are those of
`KernelClock`. Every doubt counts against the holder, so that the TTL applies.
"""

import errno
import os
import re
import struct
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...platforms import native
from ...platforms.file_locks import HAS_RANGE_LOCKS, is_range_locked, lock_range, unlock_range
from ...platforms.file_systems import require_reliable_locks
from ...platforms.files import O_NOFOLLOW, O_NONBLOCK
from .session_files import list_names

Holder = tuple[int, int]
"""A session, and how often it has been taken over."""

Deadlines = Mapping[tuple[int, int, int], int]
"""By token, session and attachment number."""

_NAME: Final = re.compile(r"alive-[0-9]+-[0-9]+(-[0-9]+)?")
_DEADLINES_FILE: Final = "deadlines"
_DEADLINE: Final = struct.Struct("<4q")

_IN_USE: Final = 0
"""The byte that is locked for as long as the file has a client. No token is 0."""

_LIMITS_START: Final = 1 << 62
_REGION_SIZE: Final = 1 << 40
"""34 years in milliseconds."""

_REGION_COUNT: Final = 1 << 21

_LEASES_PER_FILE: Final = 500
"""How many leases a session's own file takes. Most sessions thus need a single descriptor."""

_OVERFLOW_FILES: Final = 31
"""A prime, so that regularly spaced tokens use all of them."""

_MODE: Final = 0o644  # the node may be another user; the folder keeps others out


def _to_path(folder: Path, holder: Holder) -> Path:
    return folder / f"alive-{holder[0]}-{holder[1]}"


def _to_overflow_path(path: Path, number: int) -> Path:
    return path.with_name(f"{path.name}-{number}")


def _find_overflow(token: int) -> int:
    """Runs of adjacent tokens stay together, so that their locks merge."""
    return token // 64 % _OVERFLOW_FILES


def _find_region(token: int) -> int:
    return _LIMITS_START + token % _REGION_COUNT * _REGION_SIZE


class ProofFile:
    """A session's file, and its overflow files. Any thread may keep and drop leases."""

    def __init__(self, folder: Path, holder: Holder) -> None:
        """Create the file, or raise OSError."""
        self._first = _LockFile(_to_path(folder, holder))
        self._tokens: set[int] = set()  # those in the first file
        self._overflow: dict[int, _LockFile] = {}

    def keep(self, token: int, until_ms: int | None = None) -> None:
        """Have the node renew a lease while this process lives, but not from `until_ms` on. That may only grow."""
        is_extra = token not in self._tokens and len(self._tokens) >= _LEASES_PER_FILE
        if is_extra and (file := self._open_overflow(_find_overflow(token))) is not None:
            file.keep(token, until_ms)
        else:
            self._tokens.add(token)
            self._first.keep(token, until_ms)

    def _open_overflow(self, number: int) -> _LockFile | None:
        """Return None if there is no descriptor to spare, or if another thread is just creating the file."""
        if number not in self._overflow and self._first.is_open():
            with suppress(OSError):
                self._overflow[number] = _LockFile(_to_overflow_path(self._first.path, number))
            if not self._first.is_open():  # another thread has removed the others
                self.remove()
        return self._overflow.get(number)

    def drop(self, token: int) -> None:
        """A lease whose limit was postponed may be in both files."""
        self._tokens.discard(token)
        self._first.drop(token)
        if (file := self._overflow.get(_find_overflow(token))) is not None:
            file.drop(token)

    def remove(self) -> None:
        self._first.remove()
        for file in self._overflow.copy().values():
            file.remove()


class _LockFile:
    """A client's file. Its process must not open it again, because closing any descriptor ends all the locks."""

    def __init__(self, path: Path) -> None:
        """Create the file, or raise OSError."""
        if not HAS_RANGE_LOCKS:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        require_reliable_locks(path.parent)
        self.path = path
        self._limited: dict[int, int] = {}  # the token that uses each region
        self._fd = native.open_fd(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _MODE)
        self._stat = os.fstat(self._fd)
        _open_files.add(self)
        try:
            os.fchmod(self._fd, _MODE)
            lock_range(self._fd, _IN_USE, 1)
            native.write(self._fd, b"\n")  # from now on, the node may remove the file if it is unlocked
        except OSError:
            self.remove()
            raise

    def is_open(self) -> bool:
        return self._fd != _CLOSED

    def keep(self, token: int, until_ms: int | None) -> None:
        try:
            if until_ms is not None:
                region, allowed_ms = _find_region(token), min(max(1, until_ms), _REGION_SIZE - 1)
                if self._limited.setdefault(region, token) != token:
                    return
                lock_range(self._fd, region + allowed_ms, _REGION_SIZE - allowed_ms)
                unlock_range(self._fd, region, allowed_ms)
            lock_range(self._fd, token, 1)
        except OSError:
            self.drop(token)

    def drop(self, token: int) -> None:
        try:
            unlock_range(self._fd, token, 1)
            if self._limited and self._limited.get(region := _find_region(token)) == token:
                unlock_range(self._fd, region, _REGION_SIZE)
                del self._limited[region]
        except OSError:  # splitting a lock takes memory
            self.close()

    def remove(self) -> None:
        self.close()
        with suppress(OSError):
            self.path.unlink()

    def close(self) -> None:
        fd, self._fd = self._fd, _CLOSED
        _open_files.discard(self)
        with suppress(OSError):  # the program may have closed the descriptor, and reused it
            if os.path.samestat(os.fstat(fd), self._stat):
                native.close(fd)


_CLOSED: Final = 2**31 - 1
"""No process has this descriptor. A negative one would raise ValueError instead of OSError."""

_open_files: set[_LockFile] = set()


def close_inherited_proofs() -> None:
    for file in list(_open_files):
        file.close()


def find_kept(folder: Path, holder: Holder, tokens: Collection[int], now_ms: int) -> list[int]:
    """Return those of a holder's tokens that a live process wants to keep."""
    path, rest = _to_path(folder, holder), defaultdict[int, list[int]](list)
    kept = _probe(path, tokens, now_ms)
    for token in set(tokens).difference(kept):
        rest[_find_overflow(token)].append(token)
    return kept + [token for number in rest for token in _probe(_to_overflow_path(path, number), rest[number], now_ms)]


def _probe(path: Path, tokens: Iterable[int], now_ms: int) -> list[int]:
    if not HAS_RANGE_LOCKS:
        return []
    try:
        require_reliable_locks(path.parent)
        fd = native.open_fd(path, os.O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
        try:
            return [t for t in tokens if is_range_locked(fd, t) and not is_range_locked(fd, _find_region(t) + now_ms)]
        finally:
            native.close(fd)
    except OSError:
        return []


def remove_unused(folder: Path, *, even_empty: bool = False) -> None:
    """Delete the proof files that have no client. An empty one may be about to be locked."""
    for name in filter(_NAME.fullmatch, list_names(folder) if HAS_RANGE_LOCKS else ()):
        with suppress(OSError):
            fd = native.open_fd(folder / name, os.O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
            try:
                if (even_empty or os.fstat(fd).st_size) and not is_range_locked(fd, _IN_USE):
                    (folder / name).unlink()
            finally:
                native.close(fd)


def write_deadlines(folder: Path, deadlines: Deadlines) -> None:
    """Publish deadlines that are already durable, or raise OSError. No reader outlives a reboot, so skip the sync."""
    path, draft = folder / _DEADLINES_FILE, folder / f"{_DEADLINES_FILE}.new"
    draft.unlink(missing_ok=True)
    if not deadlines:
        path.unlink(missing_ok=True)
        return
    with draft.open("xb") as file:
        os.fchmod(file.fileno(), _MODE)
        file.write(b"".join([_DEADLINE.pack(*lease, until_ms) for lease, until_ms in deadlines.items()]))
    draft.replace(path)


class DeadlineReader:
    """Reads the node's deadlines. Any thread may use it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _DEADLINES_FILE
        self._latest: tuple[bytes, Deadlines] = b"", {}

    def read(self) -> Deadlines:
        """If the file cannot be read, return what it last contained, since a deadline is never taken back."""
        with suppress(OSError, struct.error):
            fd = native.open_fd(self._path, os.O_RDONLY | O_NOFOLLOW | O_NONBLOCK)
            try:
                content = native.read(fd, os.fstat(fd).st_size)
            finally:
                native.close(fd)
            latest = self._latest
            if content != latest[0]:
                latest = self._latest = content, {row[:3]: row[3] for row in _DEADLINE.iter_unpack(content)}
            return latest[1]
        return self._latest[1]
