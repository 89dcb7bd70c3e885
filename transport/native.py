"""The threads and locks of the operating system, even where gevent has replaced Python's with greenlets.

A greenlet runs only while the others of its thread wait. That is not enough for renewing a lease, and a greenlet that
waits inside ZeroMQ stops all the others. gevent may patch before or after this module is imported.
"""

import _thread
import select
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final, Protocol

import zmq


def original(module: str, name: str) -> Any:
    """Return an attribute of a standard module as it was before gevent patched it."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(import_module(module), name) if monkey is None else monkey.get_original(module, name)


allocate_lock: Final[Callable[[], _thread.LockType]] = original("_thread", "allocate_lock")
allocate_rlock: Final[Callable[[], "threading.RLock"]] = original("_thread", "RLock")
sleep: Final[Callable[[float], None]] = original("time", "sleep")


class Thread(Protocol):
    """A thread that has been started."""

    def join(self, timeout: float | None = None) -> None:
        """Wait for its end, blocking the whole calling thread."""
        ...

    def is_alive(self) -> bool:
        """Return whether it is still running."""
        ...


def make_poller() -> Any:
    """Return a poller of descriptors with the interface of `select.poll`, which Windows lacks and eventlet removes."""
    return original("select", "poll")() if hasattr(select, "poll") else zmq.Poller()


def gevent_patched_threads() -> bool:
    """Return whether `threading.Thread` starts a greenlet of gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_object_patched("_thread", "start_new_thread"))


def gevent_hub() -> Any:
    """Return the event loop of gevent in this thread, or None; never create one."""
    hubs = sys.modules.get("gevent._hub_local")  # the public `get_hub` would create one
    return None if hubs is None else hubs.get_hub_if_exists()


def start_thread(target: Callable[[], object], name: str) -> Thread:
    """Run a function in a daemon thread.

    Raises:
        RuntimeError: the process may start no more threads.
    """
    if gevent_patched_threads():
        return _BareThread(target)
    thread = threading.Thread(target=_run, args=(target,), name=name, daemon=True)
    thread.start()
    return thread


def start_bare_thread(target: Callable[[], object]) -> None:
    """Run a function in a daemon thread without taking a lock of `threading`, which interrupted code may hold."""
    original("_thread", "start_new_thread")(_run, (target,))


def _run(target: Callable[[], object]) -> None:
    try:
        target()
    finally:
        # a patched call, such as a log handler's, creates a hub, whose descriptors would outlive the thread
        if (hub := gevent_hub()) is not None:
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
