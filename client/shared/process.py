"""What happens to a client and its leases after a fork: the parent keeps them, and the child starts afresh.

In the child every lease of the client is lost, with `Loss.FORK`; no callback or signal that the parent asked for tells
of it there. The child can use the client: it starts again with a session and sockets of its own. A watch continues from
where the parent's was. Nothing of the parent's engine is used or closed in the child.

A server that forks in C, such as uWSGI, may not run the hooks of `os.register_at_fork`. So everything that uses a
client, lease or watch calls `check_fork` first.
"""

import os
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

from ...transport import native, resolver
from ..sansio.protocol import Protocol
from ..states import Loss

W = TypeVar("W")

_replacing: list[Callable[[], None]] = [resolver.reset_after_fork]
"""Steps that replace locks, since a thread of the parent may have held them."""

_fork_resets: "weakref.WeakKeyDictionary[Any, Callable[[Any], None]]" = weakref.WeakKeyDictionary()

_of_parent: list[object] = []
"""What belongs to the parent process. If the child freed it, that would close what the parent still uses."""

_pid = os.getpid()
"""The process that the clients belong to."""

_reset_locks: dict[int, Any] = {}
"""A lock for each process, since a thread of the parent may have held the parent's."""

_resetting_pid = 0


def check_fork() -> None:
    """Reset all clients and watches if this process is a fork of the one that last used them."""
    global _pid, _resetting_pid  # noqa: PLW0603 - the state is the process's own
    pid = os.getpid()
    if pid == _pid:
        return
    with _reset_locks.setdefault(pid, native.allocate_rlock()):
        if pid in (_pid, _resetting_pid):  # another thread was first, or the reset itself has called this
            return
        _resetting_pid = pid
        try:
            for replace in _replacing:
                replace()
            for owner, reset in list(_fork_resets.items()):
                reset(owner)
            _pid = pid
        finally:
            _resetting_pid = 0


def finalize(owner: object, cleanup: Callable[[], object]) -> "weakref.finalize[..., Any]":
    """Call `cleanup` when the owner is collected in this process; not in a forked child, and not at exit."""
    finalizer = weakref.finalize(owner, _clean_up_in, os.getpid(), cleanup)
    finalizer.atexit = False
    return finalizer


def _clean_up_in(pid: int, cleanup: Callable[[], object]) -> None:
    if os.getpid() == pid:
        cleanup()
    else:
        leave_to_parent(cleanup)


def lose_leases(protocol: Protocol) -> None:
    """Mark each lease of the parent as lost in the child."""
    protocol.lose_all("this process was forked from the one that holds it", Loss.FORK)


def register_fork_reset(owner: W, *, reset: Callable[[W], None]) -> None:
    """Call `reset(owner)` in the child of each fork, as long as the owner lives."""
    check_fork()  # or an owner made in the child would be taken for the parent's
    _fork_resets[owner] = reset


def replace_after_fork(replace: Callable[[], None]) -> None:
    """Call `replace` in the child of each fork, before anything there is reset."""
    _replacing.append(replace)


def leave_to_parent(thing: object) -> None:
    """Keep the child from freeing something that belongs to its parent."""
    _of_parent.append(thing)


def _after_fork() -> None:
    global _pid  # noqa: PLW0603 - in a new PID namespace, the child may have its parent's number
    _pid = 0
    check_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def pickling_error(owner: object, hint: str) -> TypeError:
    """Return the error for an attempt to pickle or copy an object that is bound to its process."""
    return TypeError(f"a {type(owner).__name__.lower()} belongs to its process and cannot be pickled: {hint}")
