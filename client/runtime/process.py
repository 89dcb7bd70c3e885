"""Fork handling: the parent keeps its clients and leases, and the child starts afresh.

In the child, every inherited lease is lost with `Loss.FORK`, without triggering the callbacks or signals that the
parent registered. The client remains usable and opens its own session and sockets. Watches resume from the parent's
position. The child never uses or closes any part of the parent's engine.

Servers that fork from C, such as uWSGI, may skip the `os.register_at_fork` hooks. Every use of a client, lease or watch
therefore calls `check_fork` first.

No fork hook may log, or run any other code of the program's. In the parent, that code could yield to gevent's hub,
which would reap the child before `subprocess` has begun to watch it. In the child, it could wait for a lock that nobody
will release.
"""

import os
import sys
import weakref
from collections.abc import Callable
from typing import Any, ClassVar

from ...platforms import native
from ...platforms.posix import register_at_fork
from ...transport import resolver

_fork_hooks: list[Callable[[], None]] = [resolver.reset_after_fork]
"""Hooks that run first in the child, mainly to replace locks that a thread in the parent may have been holding."""

_fork_resets: weakref.WeakKeyDictionary[Any, Callable[[Any], None]] = weakref.WeakKeyDictionary()

_parent_objects: list[object] = []
"""Objects owned by the parent. Freeing them in the child would close resources that the parent still uses."""

_pid = os.getpid()
"""The process that the clients belong to."""

_reset_locks: dict[int, Any] = {}
"""One lock per PID, because the parent's lock may have been held at the time of the fork."""

_resetting_pid = 0


def check_fork() -> None:
    """Reset all clients and watches if this process is a fork of the one that last used them."""
    global _pid, _resetting_pid  # noqa: PLW0603 - per-process state
    pid = os.getpid()
    if pid == _pid:
        return
    with _reset_locks.setdefault(pid, native.allocate_rlock()):
        if pid in (_pid, _resetting_pid):  # another thread got here first, or this is a reentrant call
            return
        _resetting_pid = pid
        try:
            for hook in _fork_hooks:
                hook()
            for owner, reset in list(_fork_resets.items()):
                reset(owner)
            _pid = pid
        finally:
            _resetting_pid = 0


class Finalizer:
    """Calls `cleanup` when `owner` is garbage collected in this process, but not in a forked child or at exit.

    The exit handler of `weakref.finalize` fails if another thread adds or ends one meanwhile, as a closing client does.
    The application's own finalizers would then be skipped.
    """

    _live: ClassVar[dict["Finalizer", tuple[object, Callable[[], object]]]] = {}
    _is_finalizing = staticmethod(sys.is_finalizing)  # this module's globals may be gone by then

    def __init__(self, owner: object, cleanup: Callable[[], object]) -> None:
        self._pid = os.getpid()
        self._live[self] = weakref.ref(owner, self), cleanup

    def __call__(self, _: object = None) -> None:
        if (entry := self._live.pop(self, None)) is None or self._is_finalizing():
            return
        if os.getpid() == self._pid:
            entry[1]()
        else:
            retain_for_parent(entry[1])

    def detach(self) -> None:
        self._live.pop(self, None)


def register_fork_reset[W](owner: W, *, reset: Callable[[W], None]) -> None:
    """Call `reset(owner)` in the child after every fork, for as long as `owner` is alive."""
    check_fork()  # otherwise an owner created in the child would be mistaken for the parent's
    _fork_resets[owner] = reset


def register_fork_hook(hook: Callable[[], None]) -> None:
    """Call `hook` in the child after every fork, before any client is reset."""
    _fork_hooks.append(hook)


def retain_for_parent(obj: object) -> None:
    """Keep an object owned by the parent alive, so that the child never frees it."""
    _parent_objects.append(obj)


def _after_fork() -> None:
    global _pid  # noqa: PLW0603 - in a new PID namespace, the child can have the same PID as its parent
    _pid = 0
    check_fork()


register_at_fork(after_in_child=_after_fork)


def pickling_error(owner: object, hint: str) -> TypeError:
    """Return the error for an attempt to pickle or copy an object that is bound to its process."""
    return TypeError(f"a {type(owner).__name__.lower()} belongs to its process and cannot be pickled; {hint}")
