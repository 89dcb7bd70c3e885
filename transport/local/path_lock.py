"""Keeps a second node from serving the path of a local directory that was deleted."""

import errno
import hashlib
import os
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn


class PathLock:
    """A lock on a path rather than a file, so it survives deletion, and also `exec`. It excludes only on Linux."""

    def __init__(self, path: Path) -> None:
        root = Path("/").stat()  # containers can share a network, and yet mean different directories by one path
        digest = hashlib.sha256(b"%d %d %b" % (root.st_dev, root.st_ino, bytes(path))).hexdigest()
        self._address = f"\0lessor-{digest}"

    def try_lock(self) -> bool:
        """Take the lock for the life of this process. Return False if it is taken."""
        if sys.platform == "linux":
            with socket.socket(socket.AF_UNIX) as listener:
                try:
                    listener.bind(self._address)
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                    return False
                listener.listen(socket.SOMAXCONN)
                os.set_inheritable(listener.detach(), True)
        return True

    def find_holder(self) -> int:
        """Return the holder's process ID, or 0 if it is unknown."""
        if sys.platform == "linux":
            with socket.socket(socket.AF_UNIX) as probe, suppress(OSError):
                probe.setblocking(False)
                probe.connect(self._address)
                return int(struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])
        return 0


def exit_but_keep_locks(seconds: float, message: str, status: int) -> NoReturn:
    """End all threads and close all files at once. Where a `PathLock` excludes, keep it for `seconds` more."""
    if sys.platform == "linux":
        program = f"import sys, time; print(sys.argv[1], file=sys.stderr); time.sleep({seconds}); sys.exit({status})"
        message += f"; blocking it for {seconds:g} s"
        os.execv(sys.executable, [sys.executable, "-P", "-S", "-c", program, message])  # noqa: S606 - our own code
    else:
        with suppress(OSError):
            os.write(2, f"{message}\n".encode(errors="replace"))
        os._exit(status)
