"""Wakes a thread that is blocked in `poll`, using a descriptor that the thread polls alongside its sockets."""

import os
import socket
import sys
from collections.abc import Callable
from functools import partial
from typing import Protocol

from ..platforms import native


class Waker(Protocol):
    def fileno(self) -> int:
        """Return the descriptor to poll for reading."""
        ...

    def wake(self) -> None:
        """Make the descriptor readable. Safe to call from any thread."""
        ...

    def clear(self) -> None:
        """Consume pending wakeups."""
        ...

    def close(self) -> None:
        """Close the descriptor, after which `wake` is a no-op. Garbage collection also closes it."""
        ...


class _Descriptor(int):
    """A descriptor that is closed when its last reference is dropped, and thus never during a concurrent write."""

    # Calls `os.close(self)` without running any Python code. A Python `__del__` would swallow exceptions raised by
    # signal handlers, and could run after the interpreter has cleared this module at exit.
    __del__ = property(partial(partial, native.close))


class _EventFd:
    def __init__(self) -> None:
        self._fd: int = _Descriptor(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC))
        # A single C call, so that no signal handler can interrupt it.
        self.wake: Callable[[], None] = partial(os.eventfd_write, self._fd, 1)

    def fileno(self) -> int:
        return int(self._fd)

    def clear(self) -> None:
        try:
            os.eventfd_read(self._fd)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self.wake = self._noop
        self._fd = -1

    @staticmethod
    def _noop() -> None:
        pass


class _Pipe:
    def __init__(self) -> None:
        read_fd, write_fd = os.pipe()
        self._reader: int = _Descriptor(read_fd)
        self._writer: int = _Descriptor(write_fd)
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)

    def fileno(self) -> int:
        return int(self._reader)

    def wake(self) -> None:
        writer = self._writer
        try:
            if writer >= 0:
                native.write(writer, b"\0")
        except BlockingIOError, BrokenPipeError:
            pass  # either the pipe is full, so a wakeup is already pending, or it has just been closed

    def clear(self) -> None:
        try:
            native.read(self._reader, 4096)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self._reader = self._writer = -1


class _Socket(socket.SocketType):
    """Like `_Descriptor`, a socket that is closed when its last reference is dropped. It emits no ResourceWarning."""

    __del__ = socket.SocketType.close


class _SocketPair:
    """For Windows, which can poll only sockets."""

    def __init__(self) -> None:
        reader, writer = (_Socket(end.family, end.type, end.proto, end.detach()) for end in socket.socketpair())
        reader.setblocking(False)
        writer.setblocking(False)
        if writer.family != getattr(socket, "AF_UNIX", None):
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # send wakeups without waiting for an ACK
        self._reader: _Socket | None = reader
        self._writer: _Socket | None = writer

    def fileno(self) -> int:
        return -1 if self._reader is None else self._reader.fileno()

    def wake(self) -> None:
        try:
            if (writer := self._writer) is not None:
                writer.send(b"\0")
        except BlockingIOError, ConnectionError:
            pass  # either the buffer is full, so a wakeup is already pending, or the socket has just been closed

    def clear(self) -> None:
        try:
            if (reader := self._reader) is not None:
                reader.recv(4096)
        except BlockingIOError:
            pass

    def close(self) -> None:
        self._reader = self._writer = None


def make_waker() -> Waker:
    """Return the cheapest waker that the platform supports."""
    if sys.platform == "win32":
        return _SocketPair()
    return _EventFd() if hasattr(os, "eventfd") else _Pipe()
