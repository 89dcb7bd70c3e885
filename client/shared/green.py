"""Waits that block only the calling greenlet under gevent or eventlet, and the calling thread otherwise.

The client always runs on a real thread (see `transport/native.py`), so these primitives connect that thread with
waiters of either kind. The kind is decided at each wait: gunicorn patches after it has loaded the application.
"""

import _thread
import math
import sys
import threading
import time
import types
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import zmq

from ...transport import native
from ..errors import LessorError
from .process import check_fork

POLL_S_MIN: Final = 0.0005
POLL_S_MAX: Final = 0.02
"""The first and the longest interval of a greenlet that polls, because nothing can wake it."""

WAIT_SLICE_S: Final = 60.0
"""A wait without a timeout is a series of these: gevent ends a loop in which no timer or socket is pending."""


def check_threads() -> None:
    """Return if real threads can be started.

    Raises:
        LessorError: a library other than gevent has replaced them. Its locks, such as those of `logging`, would
            deadlock between a real thread and its greenlets.
    """
    if isinstance(native.original("_thread", "start_new_thread"), types.BuiltinFunctionType):
        return
    by, remedy = "a library", "threads as they are"
    if "eventlet" in sys.modules:
        by, remedy = "eventlet", "eventlet.monkey_patch(thread=False)"
    raise LessorError(
        f"{by} has replaced the threads of this process, and lessor needs real ones: its leases would not be renewed. "
        f"Use {remedy}, or gevent, or workers that are threads or processes (gunicorn -k gthread, celery -P threads), "
        "or run the work under `lessor lock NAME -- COMMAND`"
    )


def _scheduler() -> Any:
    """Return the module `gevent` or `eventlet` if the caller can yield to its other greenlets, else None."""
    if "greenlet" not in sys.modules:
        return None
    current = sys.modules["greenlet"].getcurrent()
    # the hub itself runs signal handlers and callbacks, and has nothing to yield to
    if (hub := native.gevent_hub()) is not None:
        return None if current is hub else sys.modules["gevent"]
    hubs = sys.modules.get("eventlet.hubs")
    if (hub := getattr(getattr(hubs, "_threadlocal", None), "hub", None)) is not None:
        return None if current is hub.greenlet else sys.modules["eventlet"]
    return None


def spawned_greenlet() -> Any:
    """Return the running greenlet of gevent or eventlet; None for the main one of a thread, or without them."""
    if _scheduler() is None:
        return None
    current = sys.modules["greenlet"].getcurrent()
    return None if current.parent is None else current


def main_hub() -> Any:
    """Return the hub of the main thread if this is that thread and gevent has patched threads, else None."""
    if not native.gevent_patched_threads():
        return None
    hub = sys.modules["gevent"].get_hub()
    return hub if hub.main_hub else None


def spawn(hub: Any, function: Callable[[], object]) -> bool:
    """Run a function in a new greenlet of a gevent hub, from any thread; False if the hub was destroyed."""
    try:
        hub.loop.run_callback_threadsafe(sys.modules["gevent"].spawn, function)
    except (AttributeError, ValueError):  # it has no loop any more, or a destroyed one
        return False
    return True


def sleep(seconds: float) -> None:
    """Sleep."""
    (_scheduler() or native).sleep(seconds)


def yield_while(blocked: Callable[[], bool], timeout: float = math.inf) -> None:
    """Let other greenlets run until a blocking call would return at once. Without greenlets, return at once."""
    if (scheduler := _scheduler()) is None:
        return
    deadline, interval = time.monotonic() + timeout, POLL_S_MIN
    while blocked() and (left := deadline - time.monotonic()) > 0:
        scheduler.sleep(min(interval, left))
        interval = min(2 * interval, POLL_S_MAX)


def wait_readable(descriptors: Sequence[int], timeout: float) -> None:
    """Wait until one of the descriptors is readable."""
    if (scheduler := _scheduler()) is not None:
        module = "gevent.select" if scheduler.__name__ == "gevent" else "eventlet.green.select"
        import_module(module).select(descriptors, [], [], timeout)
        return
    poller = zmq.Poller()
    for descriptor in descriptors:
        poller.register(descriptor, zmq.POLLIN)
    poller.poll(math.ceil(1000 * timeout))


class Latch:
    """Opened by any thread, for one waiter.

    A bare lock, where an Event makes two and a list of waiters: with many threads that is a fifth of the client's time.
    """

    __slots__ = ("_closed", "_wake")

    def __init__(self) -> None:
        self._closed: _thread.LockType = native.allocate_lock()
        self._closed.acquire()
        self._wake: Callable[[], object] | None = None

    def open(self) -> None:
        """Wake the waiter. May be called more than once."""
        try:
            self._closed.release()
        except RuntimeError:
            return
        if (wake := self._wake) is not None:
            with suppress(ValueError):  # the waiter's loop was destroyed
                wake()

    def wait_open(self, timeout: float) -> bool:
        """Wait until it is opened; False if that did not happen in time."""
        scheduler = _scheduler()
        if scheduler is None:
            return self._closed.acquire(True, timeout)
        if scheduler.__name__ == "gevent":
            woken = import_module("gevent.event").Event()
            # set before the lock is checked, so that `open` either sees it or has already released the lock
            self._wake = partial(scheduler.get_hub().loop.run_callback_threadsafe, woken.set)
            if self._closed.locked():
                woken.wait(timeout)
        else:  # eventlet has no call that wakes its loop from another thread
            yield_while(self._closed.locked, timeout)
        return self._closed.acquire(blocking=False)


if TYPE_CHECKING:
    _ThreadingEvent = threading.Event
else:
    _ThreadingEvent = native.original("threading", "Event")


class Event(_ThreadingEvent):
    """A `threading.Event` that threads and greenlets can wait for. It has no lock that a fork could leave held."""

    def __init__(self) -> None:
        self._flag = False
        self._waiters: list[Latch] = []

    def is_set(self) -> bool:
        """Return whether it is set."""
        check_fork()  # a child that polls an inherited `lease.lost` may call nothing else of the client
        return self._flag

    def set(self) -> None:
        """Set it, and wake all waiters."""
        self._flag = True
        for waiter in list(self._waiters):
            waiter.open()

    def clear(self) -> None:
        """Unset it."""
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until it is set; False if that did not happen in time."""
        check_fork()
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        waiter = Latch()
        self._waiters.append(waiter)
        try:
            while not self._flag and (left := deadline - time.monotonic()) > 0:
                if waiter.wait_open(min(left, WAIT_SLICE_S)):
                    return True
            return self._flag
        finally:
            self._waiters.remove(waiter)
