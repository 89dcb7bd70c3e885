"""Native threads, locks and system calls, even when gevent or eventlet has monkey-patched the standard library.

A greenlet runs only when the others on its thread yield, which is too unreliable for lease renewal, and a greenlet that
blocks inside ZeroMQ stalls all the others. Patching may happen before or after this module is imported.

Code on our own threads must not call patched functions. Those start a hub on the calling thread, and a daemon thread
that is inside a hub when the interpreter exits can crash the process.

It must not import a module either, not even through a codec. If the program forked meanwhile, the child would inherit
that module's import lock, and hang when it needs the module. Import it on the caller's thread beforehand.
"""

import _thread
import math
import sys
import threading
import types
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final, Protocol
lazy import ctypes

import zmq

from .modules import get_loaded


def get_original(module: str, name: str) -> Any:
    """Return the unpatched version of a standard library attribute.

    eventlet's threads are the exception, since it lists them as "thread". `can_start_threads` detects those.
    """
    if (is_patched := get_loaded("eventlet.patcher", "is_monkey_patched")) is not None and is_patched(module):
        return getattr(sys.modules["eventlet.patcher"].original(module), name)
    from_gevent = get_loaded("gevent.monkey", "get_original")
    return getattr(import_module(module), name) if from_gevent is None else from_gevent(module, name)


allocate_lock: Final[Callable[[], _thread.LockType]] = get_original("_thread", "allocate_lock")
allocate_rlock: Final[Callable[[], threading.RLock]] = get_original("_thread", "RLock")
sleep: Final[Callable[[float], None]] = get_original("time", "sleep")
open_fd: Final[Callable[..., int]] = get_original("os", "open")
close: Final[Callable[[int], None]] = get_original("os", "close")
read: Final[Callable[[int, int], bytes]] = get_original("os", "read")
write: Final[Callable[[int, bytes], int]] = get_original("os", "write")
waitpid: Final[Callable[[int, int], tuple[int, int]]] = get_original("os", "waitpid")
_getaddrinfo: Final[Callable[..., list[Any]]] = get_original("socket", "getaddrinfo")

WAIT_S_MAX: Final = 0.25 if sys.platform == "win32" else math.inf
"""The longest that a caller's thread may block at a time. On Windows, Ctrl-C does not interrupt a lock or a poll."""


class Thread(Protocol):
    """A started thread."""

    def join(self, timeout: float | None = None) -> None:
        """Wait for the thread to exit. This blocks the calling OS thread, not just its greenlet."""
        ...

    def is_alive(self) -> bool: ...


def getaddrinfo(host: str, port: int | None, **options: int) -> list[Any]:
    """Resolve a host. It is passed as bytes where possible, because a string would import the IDNA codec."""
    return _getaddrinfo(host.encode() if host.isascii() else host, port, **options)


def make_poller() -> Any:
    """Return a native `select.poll` object, or a substitute if there is none, as on Windows."""
    try:
        return get_original("select", "poll")()
    except AttributeError:
        return zmq.Poller()


def is_threading_patched() -> bool:
    """Return whether `threading.Thread` starts a gevent greenlet."""
    is_patched = get_loaded("gevent.monkey", "is_object_patched")
    return is_patched is not None and bool(is_patched("_thread", "start_new_thread"))


def get_gevent_hub() -> Any:
    """Return this thread's gevent hub, or None. Never creates one."""
    get_hub = get_loaded("gevent._hub_local", "get_hub_if_exists")  # the public `get_hub` would create one
    return None if get_hub is None else get_hub()


def start_thread(target: Callable[[], object], name: str, *, runs_user_code: bool = False) -> Thread:
    """Run `target` on a native daemon thread. Unless it `runs_user_code`, it keeps running at a breakpoint.

    Raises:
        RuntimeError: the process cannot start another thread.
    """
    if is_threading_patched():
        return _BareThread(target)
    thread = threading.Thread(target=_run, args=(target,), name=name, daemon=True)
    # The debuggers of VS Code and PyCharm suspend every thread without this mark, which would stop renewals.
    vars(thread)["pydev_do_not_trace"] = not runs_user_code
    thread.start()
    return thread


def start_bare_thread(target: Callable[[], object]) -> None:
    """Run `target` on a native daemon thread, bypassing `threading`, whose locks the interrupted code may hold."""
    get_original("_thread", "start_new_thread")(_run, (target,))


def can_start_threads() -> bool:
    """Return whether `start_thread` starts native threads, which it cannot under green threads other than gevent's.

    Debuggers and profilers wrap the same functions as green threads do, so this starts a thread and sees where it runs.
    """
    if isinstance(get_original("_thread", "start_new_thread"), types.BuiltinFunctionType):
        return True
    # Green threads replace `threading.get_ident`, but not the C function behind it.
    get_ident = ctypes.PYFUNCTYPE(ctypes.c_ulong)(("PyThread_get_thread_ident", ctypes.pythonapi))
    seen: list[int] = []
    try:
        start_thread(lambda: seen.append(get_ident()), "lessor-trial").join()
    except RuntimeError:
        return True  # only native threads run out, and the caller will report that when it starts one
    return seen != [get_ident()]


def _run(target: Callable[[], object]) -> None:
    try:
        target()
    finally:
        # Any patched call, such as one in a log handler, creates a hub whose descriptors would outlive the thread.
        if (hub := get_gevent_hub()) is not None:
            hub.destroy(destroy_loop=True)


class _BareThread:
    def __init__(self, target: Callable[[], object]) -> None:
        self._running = allocate_lock()
        self._running.acquire()

        def run() -> None:
            try:
                target()
            finally:
                self._running.release()

        start_bare_thread(run)

    def join(self, timeout: float | None = None) -> None:
        if self._running.acquire(timeout=-1 if timeout is None else timeout):
            self._running.release()

    def is_alive(self) -> bool:
        return self._running.locked()
