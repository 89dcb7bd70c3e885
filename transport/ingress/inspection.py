"""Finds this process's TCP sockets by local port, since ZeroMQ does not expose them."""

import os
import socket
import stat
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

FD_DIRECTORIES: Final = Path("/proc/self/fd"), Path("/dev/fd")
"""Where Linux and other systems, respectively, list a process's open descriptors."""


def close_ports(ports: Iterable[int]) -> None:
    """Close every TCP socket, listening or connected, that is bound to one of these local ports.

    This is safe only in a forked child, where ZeroMQ's threads are not running.
    """
    port_set = set(ports)
    for fd in _list_open_fds():
        try:
            sock = socket.socket(fileno=fd)
        except OSError:
            continue  # not a socket, or already closed
        with closing(sock):
            if not _is_bound_to(sock, port_set):
                sock.detach()


def iter_connections(port: int) -> Iterator[tuple[int, socket.socket]]:
    """Yield the descriptor and a duplicate socket for each connection accepted on `port`.

    Each duplicate is closed when the iteration advances.
    """
    for fd in _list_open_fds():
        try:
            if not stat.S_ISSOCK(os.fstat(fd).st_mode):
                continue  # closing a duplicate of a file would release the process's POSIX locks on it
            duplicate = os.dup(fd)  # ZeroMQ may close the original at any time
        except OSError:
            continue
        try:
            sock = socket.socket(fileno=duplicate)
        except OSError:
            os.close(duplicate)
            continue
        with closing(sock):
            if _is_bound_to(sock, {port}) and _is_connected(sock):
                yield fd, sock


def _list_open_fds() -> list[int]:
    directory = next((path for path in FD_DIRECTORIES if path.is_dir()), None)
    return [int(path.name) for path in directory.iterdir()] if directory is not None else []


def _is_bound_to(sock: socket.socket, ports: set[int]) -> bool:
    if sock.family not in (socket.AF_INET, socket.AF_INET6) or sock.type != socket.SOCK_STREAM:
        return False
    try:
        return sock.getsockname()[1] in ports
    except OSError:
        return False


def _is_connected(sock: socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
