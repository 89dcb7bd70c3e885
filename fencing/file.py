"""A guard for files: it stores the newest token next to the file, and lets no older token replace the content."""

import hashlib
import os
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from ..core import limits
from ..core.errors import BadRequest, Corrupt, LessorError
from ..storage.fsync import sync_directory, sync_file
from .gate import GuardBusy, check, is_newer

if sys.platform != "win32":
    import fcntl

_POLL_S: Final = 0.005  # much longer than checking a token takes, much shorter than a person notices
_LINE_BYTES_MAX: Final = 20  # 19 digits and a newline


_open: set[int] = set()
"""Descriptors of files that are locked now. A forked child would inherit them, and keep the locks."""


def _after_fork() -> None:
    """Release the locks of the parent in the child.

    The descriptors are replaced by /dev/null and not closed, because code of the child may still close them.
    """
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor in _open:
        os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _open.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


class FileGate:
    """Stores the newest tokens in a directory, for the processes of one machine. Thread-safe."""

    def __init__(self, directory: str | Path, *, timeout: float = limits.FENCE_WAIT_MS / 1000) -> None:
        """Use `directory`, which is created when needed; wait for other processes at most `timeout` seconds.

        Raises:
            LessorError: this is Windows, which has no `flock`.
        """
        if sys.platform == "win32":
            raise LessorError("the file guard needs POSIX file locks; on Windows, use SqlGuard with SQLite")
        self._directory = Path(directory)
        self._timeout = timeout

    def admit(self, name: str, token: int) -> None:
        """Accept the token, and store it on disk before returning.

        Raises:
            StaleToken: a newer token is stored.
            GuardBusy: another process held the lock during the whole timeout. It is probably stopped.
            Corrupt: the file with the token is damaged.
            BadRequest: the name or the token is invalid.
        """
        check(name, token)
        with self.locked():
            self.admit_locked(name, token)

    def newest(self, name: str) -> int:
        """Return the newest token of a name, 0 if there is none."""
        path = self._path(name)
        try:
            with path.open("rb") as file:
                line = file.read(_LINE_BYTES_MAX + 1)
        except FileNotFoundError:
            return 0
        digits = line.removesuffix(b"\n")
        if digits == line or not digits.isdigit() or len(line) > _LINE_BYTES_MAX:
            raise Corrupt(f"{path} does not contain a token; write the newest token that may have been used into it")
        return int(digits)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the lock of the directory. Only for a check and a rename, never while code of the user runs."""
        _make(self._directory)
        # The lock has its own file, which is never replaced: a lock on a replaced file would exclude nobody.
        lock = os.open(self._directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
        _open.add(lock)
        try:
            self._wait_for(lock)
            yield
        finally:
            _open.discard(lock)
            os.close(lock)

    def admit_locked(self, name: str, token: int) -> None:
        """Do the work of `admit`, inside `locked`."""
        if is_newer(name, token, self.newest(name)):
            path = self._path(name)
            draft = path.with_suffix(".new")  # one name is enough, because the lock allows one writer
            with draft.open("wb") as file:
                file.write(b"%d\n" % token)
                file.flush()
                sync_file(file.fileno())
            draft.replace(path)
            sync_directory(self._directory)

    def _wait_for(self, lock: int) -> None:
        # flock has no timeout, and would wait for ever if the other process is stopped.
        deadline = time.monotonic() + self._timeout
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() >= deadline:
                    raise GuardBusy(
                        f"timed out after {self._timeout:g} s waiting for another process that locks {self._directory}"
                    ) from None
                time.sleep(_POLL_S)
            else:
                return

    def _path(self, name: str) -> Path:
        # A name can contain any character, and can be longer than a file name.
        digest = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()
        return self._directory / f"{digest[:32]}.token"


class FileGuard:
    """Replaces the content of a file as a whole, and only for the newest token. Thread-safe.

    The guard of `report.csv` stores its tokens in the directory `report.csv.fence`. Do not remove that directory while
    old holders may still run.
    """

    def __init__(self, path: str | Path, *, timeout: float = limits.FENCE_WAIT_MS / 1000) -> None:
        """Guard the file at `path`, which may not exist yet; wait for other processes at most `timeout` seconds."""
        self._path = Path(os.path.realpath(path))  # all links to a file share its tokens
        self._fence = self._path.with_name(f"{self._path.name}.fence")
        self._gate = FileGate(self._fence, timeout=timeout)

    def write(self, data: bytes, token: int) -> None:
        """Replace the content.

        Raises:
            StaleToken, GuardBusy, Corrupt, BadRequest: see `FileGate.admit`. The content is unchanged.
        """
        with self.open(token) as file:
            file.write(data)

    @contextmanager
    def open(self, token: int) -> Iterator[BinaryIO]:
        """Yield a new file to write to. It replaces the old content if the body ends without an error.

        The token is checked at the start, which excludes all older tokens from then on, and again at the end.

        Raises:
            StaleToken, GuardBusy, Corrupt, BadRequest: see `FileGate.admit`. The content is unchanged.
        """
        name, process = self._path.name, os.getpid()
        check(name, token)
        with self._gate.locked():
            self._gate.admit_locked(name, token)
            self._remove_left_drafts()
            draft, file = self._make_draft()
        _open.add(file.fileno())
        with file:
            try:
                yield file
                if os.getpid() != process:
                    raise BadRequest(f"{self._path} was opened by process {process}; only that process can write to it")
                file.flush()
                sync_file(file.fileno())
                with self._gate.locked():
                    # Check again, because the lock was free during the body: otherwise a holder that is stopped in its
                    # body would block all others. The token is on disk before the content, so after a crash between
                    # the two, older tokens are still refused.
                    self._gate.admit_locked(name, token)
                    draft.replace(self._path)
                    sync_directory(self._path.parent)
            finally:
                if os.getpid() == process:  # in a forked child, the draft still belongs to the parent
                    _open.discard(file.fileno())
                    draft.unlink(missing_ok=True)

    def newest(self) -> int:
        """Return the newest token, 0 if there is none."""
        return self._gate.newest(self._path.name)

    def _make_draft(self) -> tuple[Path, BinaryIO]:
        draft = self._fence / f"{secrets.token_hex(8)}.draft"
        file = draft.open("xb")
        try:
            fcntl.flock(
                file, fcntl.LOCK_EX
            )  # the lock ends with its process, so an unlocked draft is left over from a crash
            if self._path.exists():
                os.fchmod(file.fileno(), self._path.stat().st_mode & 0o7777)
        except BaseException:
            file.close()
            draft.unlink(missing_ok=True)
            raise
        return draft, file

    def _remove_left_drafts(self) -> None:
        for draft in self._fence.glob("*.draft"):
            try:
                with draft.open("rb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    draft.unlink(missing_ok=True)
            except (BlockingIOError, FileNotFoundError):
                pass  # its writer still runs, or has just removed it


def guarded_write(path: str | Path, data: bytes, token: int) -> None:
    """Replace the content of the file at `path`, unless a newer token has been used; see `FileGuard`."""
    FileGuard(path).write(data, token)


def _make(directory: Path) -> None:
    if not directory.is_dir():
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)
