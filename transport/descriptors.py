"""Inspects socket descriptors that belong to ZeroMQ or to the application, without changing them."""

import _socket
import errno
import os
import socket
from typing import Final

NONBLOCKING: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
"""Tells Python to leave a descriptor's mode alone. macOS lacks it."""


class BorrowedSocket(_socket.socket):
    """A view of a descriptor that neither closes it nor changes its mode.

    A `socket.socket` would make it non-blocking, along with all its duplicates, under gevent or after
    `socket.setdefaulttimeout`.
    """

    __slots__ = ()

    def __init__(self, fd: int) -> None:
        """Raise OSError if `fd` is not a socket, or cannot be inspected without changing it."""
        if not NONBLOCKING and socket.getdefaulttimeout() is not None and os.get_blocking(fd):
            raise OSError(errno.EINVAL, "the descriptor is blocking, and all of a node's sockets are non-blocking")
        super().__init__(-1, socket.SOCK_STREAM | NONBLOCKING, 0, fd)  # -1 detects the address family

    def __del__(self) -> None:
        self.detach()
