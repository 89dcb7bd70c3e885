"""Fencing for files: the newest token is stored next to the file, and writes with older tokens are rejected."""

import hashlib
import os
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from ..core import limits
from ..core.durations import Duration, to_seconds
from ..core.errors import BadRequest, Corrupt
from ..platforms.file_locks import lock, try_lock, unlock
from ..platforms.fsync import sync_directory, sync_file
from ..platforms.posix import register_at_fork, require_posix
from .gate import GuardBusy, reject_if_stale, validate

_POLL_INTERVAL_S: Final = 0.005  # much longer than a token check takes, but too short for a user to notice
_TOKEN_FILE_BYTES_MAX: Final = 20  # 19 digits and a newline


_locked_fds: set[int] = set()
"""Descriptors of currently locked files. A forked child would inherit them and keep the locks alive."""


def _after_fork_in_child() -> None:
    """Drop the locks inherited from the parent.

    The descriptors are redirected to /dev/null rather than closed, because code in the child may still close them.
    """
    devnull = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for fd in _locked_fds:
        os.dup2(devnull, fd, inheritable=False)
    os.close(devnull)
    _locked_fds.clear()


register_at_fork(after_in_child=_after_fork_in_child)


def _open_lock_file(path: Path) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
    _locked_fds.add(fd)
    return fd


def close_lock_file(fd: int) -> None:
    """Unlock and close a file that a `FileGate` has opened."""
    try:
        unlock(fd)
    finally:
        _locked_fds.discard(fd)
        os.close(fd)


class FileGate:
    """A thread-safe gate that stores tokens in a directory, which processes on the same machine can share.

    Names are never evicted, so the directory grows by one file per name, or by two under the middleware.
    """

    def __init__(self, directory: str | Path, *, timeout: Duration = limits.FENCE_WAIT_MS / 1000) -> None:
        """Store tokens in `directory`, creating it on demand. Wait at most `timeout` for other processes.

        Raises:
            BadRequest: the platform is Windows, which cannot replace a file that is open.
        """
        require_posix("the file guard", "SqlGuard with SQLite")
        self._directory = Path(directory)
        self._timeout = to_seconds(timeout, "timeout")

    def admit(self, name: str, token: int) -> None:
        """Check the token and record it durably.

        Raises:
            StaleToken: a newer token has been seen.
            GuardBusy: another process held the lock for the whole timeout, probably because it is suspended.
            Corrupt: the token file is corrupt.
            BadRequest: the name or the token is invalid.
        """
        validate(name, token)
        with self.locked():
            self.admit_locked(name, token)

    def newest(self, name: str) -> int:
        """Return the newest token seen for `name`, or 0 if there is none."""
        path = self._path(name)
        try:
            with path.open("rb") as file:
                line = file.read(_TOKEN_FILE_BYTES_MAX + 1)
        except FileNotFoundError:
            return 0
        digits = line.removesuffix(b"\n")
        if digits == line or not digits.isdigit() or len(line) > _TOKEN_FILE_BYTES_MAX:
            raise Corrupt(
                f"{path} does not contain a valid token; overwrite it with the newest token that may have been used"
            )
        return int(digits)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the directory lock. Use it only around a check and a rename, never around application code."""
        _ensure_directory(self._directory)
        # Lock a dedicated file that is never replaced. A lock on a replaced file would not exclude anyone.
        lock_fd = _open_lock_file(self._directory / "lock")
        try:
            self._acquire(lock_fd)
            yield
        finally:
            close_lock_file(lock_fd)

    def admit_locked(self, name: str, token: int) -> None:
        """Like `admit`, for callers that are already inside `locked`."""
        newest = self.newest(name)
        reject_if_stale(name, token, newest)
        if token > newest:
            path = self._path(name)
            temp_path = path.with_suffix(".new")  # a fixed name is safe because the lock allows only one writer
            with temp_path.open("wb") as file:
                file.write(b"%d\n" % token)
                file.flush()
                sync_file(file.fileno())
            temp_path.replace(path)
            sync_directory(self._directory)

    def _open_running_file(self, name: str) -> int:
        """Open the file that the running requests of an admitted name lock. Unlike a token file, it is not replaced."""
        return _open_lock_file(self._path(name).with_suffix(".running"))

    def _acquire(self, lock_fd: int) -> None:
        # Poll, because a blocking flock has no timeout and would hang forever if the holder is suspended.
        deadline = time.monotonic() + self._timeout
        while not try_lock(lock_fd):
            if time.monotonic() >= deadline:
                raise GuardBusy(
                    f"timed out after {self._timeout:g} s waiting for another process to unlock {self._directory}"
                )
            time.sleep(_POLL_INTERVAL_S)

    def _path(self, name: str) -> Path:
        # Hash the name: it can contain any character and can exceed the maximum file name length.
        digest = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()
        return self._directory / f"{digest[:32]}.token"


class FileGuard:
    """Atomically replaces a file's content, unless a newer token has been seen. Thread-safe.

    The guard for `report.csv` stores its tokens in the directory `report.csv.fence`. Do not remove that directory while
    former holders may still be running.

    If a process is paused during a check, the others get `GuardBusy` after the timeout, ten seconds by default.
    """

    def __init__(self, path: str | Path, *, timeout: Duration = limits.FENCE_WAIT_MS / 1000) -> None:
        """Guard the file at `path`, which need not exist yet. Wait at most `timeout` for other processes."""
        self._path = Path(os.path.realpath(path))  # symlinks share the tokens of their target
        self._fence_dir = self._path.with_name(f"{self._path.name}.fence")
        self._gate = FileGate(self._fence_dir, timeout=timeout)

    def write(self, data: bytes, token: int) -> None:
        """Replace the content.

        Raises:
            StaleToken, GuardBusy, Corrupt, BadRequest: see `FileGate.admit`. The content is unchanged.
        """
        with self.open(token) as file:
            file.write(data)

    @contextmanager
    def open(self, token: int) -> Iterator[BinaryIO]:
        """Yield a temporary file (the draft) that replaces the current content if the block exits without an error.

        The token is checked on entry, which immediately fences off all older tokens, and again on exit.

        Raises:
            StaleToken, GuardBusy, Corrupt, BadRequest: see `FileGate.admit`. The content is unchanged.
        """
        name, pid = self._path.name, os.getpid()
        validate(name, token)
        with self._gate.locked():
            self._gate.admit_locked(name, token)
            self._remove_abandoned_drafts()
            draft, file = self._create_draft()
        _locked_fds.add(file.fileno())
        with file:
            try:
                yield file
                if os.getpid() != pid:
                    raise BadRequest(f"{self._path} was opened by process {pid}; only that process can write to it")
                file.flush()
                sync_file(file.fileno())
                with self._gate.locked():
                    # The lock is not held while the block runs, so that a suspended holder cannot stall everyone else.
                    # The token must therefore be checked again. It reaches the disk before the content does, so stale
                    # tokens are still rejected after a crash between the two writes.
                    self._gate.admit_locked(name, token)
                    draft.replace(self._path)
                    sync_directory(self._path.parent)
            finally:
                if os.getpid() == pid:  # in a forked child, the draft still belongs to the parent
                    _locked_fds.discard(file.fileno())
                    draft.unlink(missing_ok=True)

    def newest(self) -> int:
        """Return the newest token seen, or 0 if there is none."""
        return self._gate.newest(self._path.name)

    def _create_draft(self) -> tuple[Path, BinaryIO]:
        draft = self._fence_dir / f"{secrets.token_hex(8)}.draft"
        file = draft.open("xb")
        try:
            # The lock is released when its process exits, so an unlocked draft must have been left behind by a crash.
            lock(file.fileno())
            if self._path.exists():
                os.fchmod(file.fileno(), self._path.stat().st_mode & 0o7777)
        except BaseException:
            file.close()
            draft.unlink(missing_ok=True)
            raise
        return draft, file

    def _remove_abandoned_drafts(self) -> None:
        for draft in self._fence_dir.glob("*.draft"):
            with suppress(FileNotFoundError), draft.open("rb") as file:  # its writer may have just removed it
                if try_lock(file.fileno()):
                    draft.unlink()


def guarded_write(path: str | Path, data: bytes, token: int) -> None:
    """Replace the content of the file at `path` unless a newer token has been seen. See `FileGuard`."""
    FileGuard(path).write(data, token)


def _ensure_directory(directory: Path) -> None:
    if not directory.is_dir():
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)
