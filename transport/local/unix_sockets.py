"""The Unix sockets inside a local directory. Their file permissions are the only access control."""

import _socket
import atexit
import os
import sys
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from ...core.effects import Role
from ...core.endpoints import UNIX_SCHEME, for_role
from ...platforms import native

PATH_BYTES_MAX: Final = 103
"""The longest path of a socket that both Linux and macOS accept."""

_GATEWAY: Final = Role.GATEWAY.name.lower()


class _Alias(str):  # noqa: SLOT000 - it needs weak references
    """An address that names its folder by a shorter path, which exists for as long as this object lives."""


_removals: dict[int, tuple[weakref.ref[_Alias], Callable[[], None], int]] = {}
"""How to remove each alias, and in which process, by the ID of its reference: a forked child may reuse the text.

The exit handler of `weakref.finalize` would fail if another thread added or ended one meanwhile.
"""


def find_address(folder: Path) -> str:
    """Return the address of the gateway's socket in `folder`, or "" if this platform has none, or raise OSError."""
    if sys.platform == "win32":
        return ""
    path = str(folder / _GATEWAY)
    if len(os.fsencode(path)) <= PATH_BYTES_MAX and os.fsencode(path) == path.encode(errors="replace"):
        return UNIX_SCHEME + path
    if Path("/proc/self/fd").is_dir():
        fd = native.open_fd(folder, os.O_RDONLY)
        short, remove = Path(f"/proc/self/fd/{fd}"), partial(native.close, fd)
    else:
        short = Path(f"/tmp/lessor-{os.urandom(12).hex()}")  # noqa: S108 - unguessable, and TMPDIR is long on macOS
        short.symlink_to(folder)
        remove = partial(short.unlink)
    alias = _Alias(f"{UNIX_SCHEME}{short / _GATEWAY}")
    reference = weakref.ref(alias, _remove_alias)
    _removals[id(reference)] = reference, remove, os.getpid()
    return alias


def _remove_alias(reference: weakref.ref[_Alias]) -> None:
    with suppress(KeyError, OSError):
        _, remove, pid = _removals.pop(id(reference))
        if os.getpid() == pid:  # not in a forked child, which may have reused the descriptor
            remove()


@atexit.register
def _remove_aliases() -> None:
    for reference, _, _ in _removals.copy().values():
        _remove_alias(reference)


def list_paths(folder: Path) -> list[Path]:
    return [folder / role.name.lower() for role in (Role.GATEWAY, Role.FEED)]


def clear(folder: Path) -> None:
    """Delete the sockets of a node that has stopped, since some backup tools fail on them."""
    for path in list_paths(folder):
        with suppress(OSError):  # a socket without a listener does not pass for a node
            path.unlink()


def can_listen(address: str) -> bool:
    """Return whether the file system can hold a socket. Some that virtual machines share with their host cannot."""
    if sys.platform == "win32" or not address:
        return False
    with suppress(OSError), closing(_socket.socket(_socket.AF_UNIX)) as listener:
        listener.bind(address.removeprefix(UNIX_SCHEME))
        listener.listen()
        probe(address)
        return True
    return False


def has_listener(folder: Path) -> bool:
    """Return whether a node listens on either socket in `folder`. The kernel knows that, whatever the file system."""
    with suppress(OSError):
        if address := find_address(folder):  # kept in a variable, since it may be an alias
            for each in (address, for_role(address, Role.FEED)):
                with suppress(OSError):
                    probe(each)
                    return True
    return False


def probe(address: str) -> None:
    """Raise OSError unless something listens at the address."""
    assert sys.platform != "win32"
    with closing(_socket.socket(_socket.AF_UNIX)) as connection, suppress(BlockingIOError):  # its backlog is full
        connection.setblocking(False)
        connection.connect(address.removeprefix(UNIX_SCHEME))
