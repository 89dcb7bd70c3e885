"""Waiting primitives that block only the calling greenlet under gevent or eventlet, and the calling thread otherwise.

The client always runs on a native thread (see `platforms/native.py`), and these primitives let that thread wake either
kind of waiter. The kind of waiter is detected on every wait, because gunicorn monkey-patches after loading the
application.
"""

import _thread
import math
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from ...core.durations import Duration, to_seconds
from ...platforms import native
from ...platforms.modules import get_loaded
from ..errors import LessorError
from .process import check_fork

POLL_S_MIN: Final = 0.0005
POLL_S_MAX: Final = 0.02
"""The initial and maximum polling interval for a greenlet that cannot be woken directly."""

WAIT_SLICE_S: Final = min(60.0, native.WAIT_S_MAX)
"""Unbounded waits are split into slices of this length: gevent's loop exits if no timer or socket is pending."""


def check_threads() -> None:
    """Raise LessorError if a library other than gevent has replaced threads with green threads.

    Patched locks, such as those in `logging`, would deadlock between a native thread and greenlets.
    """
    if native.can_start_threads():
        return
    culprit, remedy = "a library", "unpatched threads"
    if "eventlet" in sys.modules:
        culprit, remedy = "eventlet", "eventlet.monkey_patch(thread=False)"
    raise LessorError(
        f"{culprit} has monkey-patched threading in this process, but lessor needs native threads to renew leases. "
        f"Use {remedy}, gevent, or thread or process workers (gunicorn -k gthread, celery -P threads), "
        "or run the work under `lessor lock NAME -- COMMAND`"
    )


def _get_scheduler() -> Any:
    """Return the `gevent` or `eventlet` module if the caller can yield to other greenlets, or else None."""
    # The first test keeps a call off the path of every lock.
    if "greenlet" not in sys.modules or (get_current := get_loaded("greenlet", "getcurrent")) is None:
        return None
    current = get_current()
    # signal handlers and callbacks run in the hub itself, which cannot yield
    if (hub := native.get_gevent_hub()) is not None:
        return None if current is hub else sys.modules["gevent"]
    if (hub := getattr(get_loaded("eventlet.hubs", "_threadlocal"), "hub", None)) is not None:
        return None if current is hub.greenlet else sys.modules["eventlet"]
    return None


def spawned_greenlet() -> Any:
    """Return the current gevent or eventlet greenlet, or None if there is none or it is a thread's main greenlet."""
    if _get_scheduler() is None:
        return None
    current = sys.modules["greenlet"].getcurrent()
    return None if current.parent is None else current


def main_hub() -> Any:
    """Return gevent's main hub if this is the main thread and gevent has patched threading, or else None."""
    if not native.is_threading_patched():
        return None
    hub = sys.modules["gevent"].get_hub()
    return hub if hub.main_hub else None


def spawn(hub: Any, function: Callable[[], object]) -> bool:
    """Run a function in a new greenlet on a gevent hub, from any thread. Return False if the hub has been destroyed."""
    try:
        hub.loop.run_callback_threadsafe(sys.modules["gevent"].spawn, function)
    except AttributeError, ValueError:  # its loop is gone or destroyed
        return False
    return True


def sleep(seconds: float) -> None:
    """Sleep, yielding to other greenlets if there are any."""
    (_get_scheduler() or native).sleep(seconds)


def yield_while(blocked: Callable[[], bool], timeout: float = math.inf) -> None:
    """Yield to other greenlets while `blocked()` is true. Without greenlets, return immediately."""
    if (scheduler := _get_scheduler()) is None:
        return
    deadline, interval = time.monotonic() + timeout, POLL_S_MIN
    while blocked() and (remaining := deadline - time.monotonic()) > 0:
        scheduler.sleep(min(interval, remaining))
        interval = min(2 * interval, POLL_S_MAX)


class Latch:
    """A one-shot signal that any thread can open, for a single waiter.

    It is a bare lock, whereas an Event needs two locks and a waiter list. With many threads, that overhead would
    account for a fifth of the client's running time.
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
        """Wait until the latch is opened. Return False on timeout."""
        scheduler = _get_scheduler()
        if scheduler is None:
            return self._closed.acquire(True, timeout)
        if scheduler.__name__ == "gevent":
            woken = import_module("gevent.event").Event()
            # set this before checking the lock, so that `open` either sees it or has already released the lock
            self._wake = partial(scheduler.get_hub().loop.run_callback_threadsafe, woken.set)
            if self._closed.locked():
                woken.wait(timeout)
        else:  # eventlet's loop cannot be woken from another thread
            yield_while(self._closed.locked, timeout)
        return self._closed.acquire(blocking=False)


if TYPE_CHECKING:
    _ThreadingEvent = threading.Event
else:
    _ThreadingEvent = native.get_original("threading", "Event")


class Event(_ThreadingEvent):
    """A `threading.Event` for both threads and greenlets. It has no lock that a fork could leave held."""

    def __init__(self) -> None:
        self._flag = False
        self._waiters: list[Latch] = []

    def is_set(self) -> bool:
        check_fork()  # a forked child that polls an inherited `lease.lost` may never make another client call
        return self._flag

    def set(self) -> None:
        self._flag = True
        for waiter in list(self._waiters):
            waiter.open()

    def clear(self) -> None:
        self._flag = False

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the event is set. Return False on timeout."""
        check_fork()
        deadline = math.inf if timeout is None else time.monotonic() + to_seconds(timeout, "timeout")
        waiter = Latch()
        self._waiters.append(waiter)
        try:
            while not self._flag and (remaining := deadline - time.monotonic()) > 0:
                if waiter.wait_open(min(remaining, WAIT_SLICE_S)):
                    return True
            return self._flag
        finally:
            self._waiters.remove(waiter)
