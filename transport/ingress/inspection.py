"""Finds a node's TCP sockets among the descriptors of its process, since ZeroMQ does not expose them.

The other descriptors may belong to an application that embeds the node, and must not be changed. Even a duplicate does
harm: closing one releases the process's POSIX locks on that file.
"""

import os
import socket
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final

from ..descriptors import BorrowedSocket, list_open_fds

WILDCARDS: Final = frozenset({"0.0.0.0", "::", "::ffff:0.0.0.0"})  # noqa: S104 - only compared
"""The last one is how ZeroMQ binds 0.0.0.0 on a machine that has IPv6."""

Addresses = Collection[tuple[str, int]]
"""The IP addresses and ports that a node listens on. The same port at another address may be someone else's."""


def close_ports(addresses: Addresses) -> None:
    """Close every TCP socket, listening or connected, that is bound to one of these addresses.

    This is safe only in a forked child, where ZeroMQ's threads are not running.
    """
    for fd in list_open_fds():
        if is_bound_to(fd, addresses):
            os.close(fd)


def iter_connections(addresses: Addresses) -> Iterator[tuple[int, BorrowedSocket]]:
    """Yield the descriptor and a duplicate socket for each connection accepted at one of these addresses.

    Each duplicate is closed when the iteration advances.
    """
    for fd in list_open_fds():
        if not is_bound_to(fd, addresses):
            continue
        try:
            duplicate = os.dup(fd)  # ZeroMQ may close the original at any time, and its number may be reused
        except OSError:
            continue
        try:
            if is_bound_to(duplicate, addresses) and _is_connected(duplicate):
                yield fd, BorrowedSocket(duplicate)
        finally:
            os.close(duplicate)


def is_bound_to(fd: int, addresses: Addresses) -> bool:
    """Return whether `fd` is a TCP socket whose local address is one of these."""
    with suppress(OSError):  # not a socket, or already closed
        sock = BorrowedSocket(fd)
        local = sock.getsockname()
        if isinstance(local, tuple) and sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM:
            return any(port == local[1] and (host == local[0] or host in WILDCARDS) for host, port in addresses)
    return False


def _is_connected(fd: int) -> bool:
    try:
        BorrowedSocket(fd).getpeername()
    except OSError:
        return False
    return True
