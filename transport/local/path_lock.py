"""Keeps a second node from serving the path of a local directory that was deleted.

The lock is on the path rather than on a file in the directory, so it survives the deletion. It can also outlast the
node, whose leases remain valid until they expire.
"""

import errno
import hashlib
import logging
import os
import signal
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NoReturn, Protocol

from ...platforms.file_locks import try_lock
from ...platforms.files import O_BINARY, find_state_directory

log = logging.getLogger(__name__)


class PathLock(Protocol):
    def try_lock(self) -> bool:
        """Take the lock for the life of this process. Return False if it is taken."""

    def explain_override(self) -> str:
        """Say how to free a lock that is taken."""

    def exit_but_keep(self, seconds: float, message: str, status: int) -> NoReturn:
        """End this process, whose node has stopped, but keep the lock for `seconds` more."""


def make_path_lock(path: Path) -> PathLock:
    return _SocketLock(path) if sys.platform == "linux" else _FileLock(path)


class _SocketLock:
    """An abstract socket. It covers all users, including those without a home directory, but only Linux has them."""

    def __init__(self, path: Path) -> None:
        root = Path("/").stat()  # containers can share a network, and yet mean different directories by one path
        digest = hashlib.sha256(b"%d %d %b" % (root.st_dev, root.st_ino, bytes(path))).hexdigest()
        self._address = f"\0lessor-{digest}"

    def try_lock(self) -> bool:
        assert sys.platform == "linux"
        with socket.socket(socket.AF_UNIX) as listener:
            try:
                listener.bind(self._address)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                return False
            listener.listen(socket.SOMAXCONN)
            listener.detach()
        return True

    def explain_override(self) -> str:
        assert sys.platform == "linux"
        with socket.socket(socket.AF_UNIX) as probe, suppress(OSError):
            probe.setblocking(False)
            probe.connect(self._address)
            if pid := struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]:
                return f"kill {pid}"
        return "kill the old node"

    def exit_but_keep(self, seconds: float, message: str, status: int) -> NoReturn:
        # No other program can be run instead: it may have been deleted along with the directory.
        for signum in (signal.SIGTERM, signal.SIGINT):
            signal.signal(signum, signal.SIG_DFL)
        _report(message)
        time.sleep(seconds)
        os._exit(status)


class _FileLock:
    """A file in the user's state directory. It is locked while the node runs, and then holds an interval of time."""

    def __init__(self, path: Path) -> None:
        self._file = Path(find_state_directory(), "lessor", "local", hashlib.sha256(bytes(path)).hexdigest()[:32])
        self._fd: int | None = None

    def try_lock(self) -> bool:
        try:
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            fd = os.open(self._file, os.O_RDWR | os.O_CREAT | O_BINARY, 0o600)
            is_free = try_lock(fd) and not _includes_now(os.read(fd, 100))
        except OSError as error:
            log.warning(
                "if the directory is deleted, a new node can grant locks that are still held, because %s cannot be "
                "locked (%s); set XDG_STATE_HOME to a writable directory",
                self._file,
                error.strerror,
            )
            return True
        if not is_free:
            os.close(fd)
            return False
        os.ftruncate(fd, 0)
        os.lseek(fd, 0, os.SEEK_SET)
        self._fd = fd
        return True

    def explain_override(self) -> str:
        return f"delete {self._file}"

    def exit_but_keep(self, seconds: float, message: str, status: int) -> NoReturn:
        try:
            if self._fd is not None:
                now = time.monotonic()  # all processes share this clock
                os.write(self._fd, f"{now} {now + seconds} ".encode())
        except OSError as error:
            message += f" has failed: {error.strerror}"
        _report(message)
        os._exit(status)


def _report(message: str) -> None:
    with suppress(OSError):
        os.write(2, f"{message}\n".encode(errors="replace"))


def _includes_now(interval: bytes) -> bool:
    """A reboot resets the clock and ends all holders, so an interval that has yet to begin does not count."""
    try:
        start, end = map(float, interval.split()[:2])
    except ValueError:
        return False
    return start <= time.monotonic() < end
