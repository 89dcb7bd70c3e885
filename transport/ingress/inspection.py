"""Finds the TCP sockets of this process at its ports. ZeroMQ does not expose them."""

import os
import socket
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

OPEN_FILES: Final = Path("/proc/self/fd"), Path("/dev/fd")
"""Where the descriptors of this process are listed, on Linux and on other systems."""


def close_ports(ports: Iterable[int]) -> None:
    """Close every TCP socket of this process with one of these local ports: listening ones and connections.

    Only the child of a fork may call this, since no thread of ZeroMQ runs there.
    """
    ours = set(ports)
    for descriptor in _descriptors():
        try:
            found = socket.socket(fileno=descriptor)
        except OSError:
            continue  # not a socket, or closed by now
        with closing(found):
            if not _is_at(found, ours):
                found.detach()


def connections_at(port: int) -> Iterator[tuple[int, socket.socket]]:
    """Yield the descriptor of each connection that was accepted at a port, with a copy. Each copy is soon closed."""
    for descriptor in _descriptors():
        try:
            copy = os.dup(descriptor)  # ZeroMQ may close its own at any moment
        except OSError:
            continue
        try:
            found = socket.socket(fileno=copy)
        except OSError:
            os.close(copy)
            continue
        with closing(found):
            if _is_at(found, {port}) and _is_connected(found):
                yield descriptor, found


def _descriptors() -> list[int]:
    listed = next((path for path in OPEN_FILES if path.is_dir()), None)
    return [int(path.name) for path in listed.iterdir()] if listed is not None else []


def _is_at(found: socket.socket, ports: set[int]) -> bool:
    if found.family not in (socket.AF_INET, socket.AF_INET6) or found.type != socket.SOCK_STREAM:
        return False
    try:
        return found.getsockname()[1] in ports
    except OSError:
        return False


def _is_connected(found: socket.socket) -> bool:
    try:
        found.getpeername()
    except OSError:
        return False
    return True
