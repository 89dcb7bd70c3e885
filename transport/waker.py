"""A waker: one thread rings it to wake another one, which polls the waker's descriptor together with its sockets."""

import os
import socket
import sys
from collections.abc import Callable
from functools import partial
from typing import Protocol

from .native import original


class Waker(Protocol):
    """The interface of all wakers."""

    def fileno(self) -> int:
        """Return the descriptor to poll for reading."""
        ...

    def ring(self) -> None:
        """Make the descriptor readable, from any thread."""
        ...

    def clear(self) -> None:
        """Make the descriptor unreadable again."""
        ...

    def close(self) -> None:
        """Close the descriptor; to ring does nothing from now on.

        Without this, it is closed when the waker is no longer referenced.
        """
        ...


class _Descriptor(int):
    """A descriptor that is closed once nothing refers to it, so never while another thread writes to it."""

    # This calls `os.close(self)`, and runs no Python code: an exception of a signal handler would be lost in it, and at
    # exit, the interpreter may clear the module first.
    __del__ = property(partial(partial, original("os", "close")))


class _EventFd:
    def __init__(self) -> None:
        self._fd: int = _Descriptor(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC))
        # one call, which no signal handler can interrupt
        self.ring: Callable[[], None] = partial(os.eventfd_write, self._fd, 1)

    def fileno(self) -> int:
        return int(self._fd)

    def clear(self) -> None:
        try:
            os.eventfd_read(self._fd)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self.ring = self._ring_nobody
        self._fd = -1

    @staticmethod
    def _ring_nobody() -> None:
        pass


class _Pipe:
    def __init__(self) -> None:
        out, into = os.pipe()
        self._out: int = _Descriptor(out)
        self._in: int = _Descriptor(into)
        os.set_blocking(self._out, False)
        os.set_blocking(self._in, False)

    def fileno(self) -> int:
        return int(self._out)

    def ring(self) -> None:
        into = self._in
        try:
            if into >= 0:
                os.write(into, b"\0")
        except (BlockingIOError, BrokenPipeError):
            pass  # full: already ringing; or closed just now

    def clear(self) -> None:
        try:
            os.read(self._out, 4096)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self._out = self._in = -1


class _Socket(socket.SocketType):
    """A socket that is closed once nothing refers to it, like a `_Descriptor`, and without a ResourceWarning."""

    __del__ = socket.SocketType.close


class _SocketPair:
    """For Windows, which can poll only sockets."""

    def __init__(self) -> None:
        out, into = (_Socket(end.family, end.type, end.proto, end.detach()) for end in socket.socketpair())
        out.setblocking(False)
        into.setblocking(False)
        if into.family != getattr(socket, "AF_UNIX", None):
            into.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or a ring waits for the last one's ACK
        self._out: _Socket | None = out
        self._in: _Socket | None = into

    def fileno(self) -> int:
        return -1 if self._out is None else self._out.fileno()

    def ring(self) -> None:
        try:
            if (into := self._in) is not None:
                into.send(b"\0")
        except (BlockingIOError, ConnectionError):
            pass  # full: already ringing; or closed just now

    def clear(self) -> None:
        try:
            if (out := self._out) is not None:
                out.recv(4096)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self._out = self._in = None


def make_waker() -> Waker:
    """Return the cheapest waker of this platform."""
    if sys.platform == "win32":
        return _SocketPair()
    return _EventFd() if hasattr(os, "eventfd") else _Pipe()
