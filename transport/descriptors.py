"""Inspects socket descriptors that belong to ZeroMQ or to the application, without changing them.

On Windows, a socket has a handle instead of a file descriptor, and the functions of `os` do not accept it.
"""

import _socket
import errno
import os
import socket
import struct
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ..core import limits
from ..platforms.fd_limits import get_fd_limit

NONBLOCKING: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
"""Tells Python to leave a descriptor's mode alone. Only Linux has it."""

FD_DIRECTORIES: Final = Path("/proc/self/fd"), Path("/dev/fd")
"""Where Linux and other POSIX systems, respectively, list a process's open descriptors."""


class BorrowedSocket(_socket.socket):
    """A view of a descriptor that neither closes it nor changes its mode.

    A `socket.socket` would make it non-blocking, along with all its duplicates, under gevent or after
    `socket.setdefaulttimeout`.
    """

    __slots__ = ()

    def __init__(self, fd: int) -> None:
        """Raise OSError if `fd` is not a socket, or cannot be inspected without changing it."""
        if not NONBLOCKING and socket.getdefaulttimeout() is not None and _is_blocking(fd):
            raise OSError(errno.EINVAL, "the descriptor is blocking, and all of a node's sockets are non-blocking")
        super().__init__(-1, socket.SOCK_STREAM | NONBLOCKING, 0, fd)  # -1 detects the address family

    def __del__(self) -> None:
        self.detach()


def reset(connection: BorrowedSocket) -> None:
    """End a connection with an RST, since the peer could keep sending after a FIN."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.shutdown(socket.SHUT_RDWR)


if sys.platform == "win32":
    import logging
    from functools import cache
    from typing import NoReturn

    def list_open_fds() -> Iterable[int]:
        """Return nothing, since a process's sockets cannot be listed."""
        return ()

    def set_nonblocking(fd: int) -> None:
        BorrowedSocket(fd).setblocking(False)

    def _is_blocking(_fd: int) -> bool:
        return False  # the mode cannot be read, but without a list, only the node's own sockets are ever borrowed

    class SpareDescriptor:
        """Refuses to duplicate sockets. ZeroMQ aborts the process if it finds one of its connections shut down."""

        def __init__(self, placeholder: int) -> None:
            pass

        def duplicate(self, _fd: int) -> NoReturn:
            _warn_cannot_disconnect()
            raise OSError(errno.ENOTSUP, "ZeroMQ's connections cannot be closed on Windows")

        def close(self) -> None:
            pass

    @cache  # once per process
    def _warn_cannot_disconnect() -> None:
        logging.getLogger("lessor.transport.admission").warning(
            "connections cannot be closed on Windows, so a key that is removed or loses rights keeps its "
            "subscriptions to the event feed; if that matters, restart the node"
        )

else:

    def list_open_fds() -> Iterable[int]:
        """Return the open descriptors, or all possible ones if /proc is missing or none is free to read it with."""
        for directory in FD_DIRECTORIES:
            with suppress(OSError):
                return [int(path.name) for path in directory.iterdir()]
        return range(min(get_fd_limit(), limits.DESCRIPTORS_MAX))

    def set_nonblocking(fd: int) -> None:
        os.set_blocking(fd, False)

    _is_blocking = os.get_blocking

    class SpareDescriptor:
        """Reserves a descriptor, so that a socket can be duplicated even if no other is free."""

        def __init__(self, placeholder: int) -> None:
            """While it is unused, the spare is a duplicate of `placeholder`."""
            self._placeholder = placeholder
            self._fd = os.dup(placeholder)

        @contextmanager
        def duplicate(self, fd: int) -> Iterator[BorrowedSocket]:
            """Yield a duplicate of `fd`, because ZeroMQ may close the original at any time and reuse its number."""
            os.dup2(fd, self._fd, inheritable=False)
            try:
                yield BorrowedSocket(self._fd)
            finally:
                os.dup2(self._placeholder, self._fd, inheritable=False)

        def close(self) -> None:
            """Release the descriptor. Idempotent."""
            fd, self._fd = self._fd, -1
            if fd >= 0:
                os.close(fd)
