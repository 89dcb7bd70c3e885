"""Tells threads and greenlets apart, for what belongs to the one that has asked for it."""

import threading
import weakref

from ..shared.green import spawned_greenlet
from ..shared.task_ids import numbers


class _Thread(threading.local):
    def __init__(self) -> None:
        """Called once by each thread that asks for its number."""
        self.number = next(numbers)


_thread = _Thread()
_greenlets: "weakref.WeakKeyDictionary[object, int]" = weakref.WeakKeyDictionary()


def current_task_id() -> int:
    """Return the number of this thread or greenlet, which no other one of this process has had or will have."""
    greenlet = spawned_greenlet()
    return _thread.number if greenlet is None else _greenlets.setdefault(greenlet, next(numbers))
