"""Thread and greenlet IDs, used to track which of them owns a lease."""

import threading
import weakref

from ..shared.client_ref import EventLoop
from ..shared.green import spawned_greenlet
from ..shared.task_ids import task_id_counter


class _ThreadLocal(threading.local):
    def __init__(self) -> None:
        self.task_id = next(task_id_counter)


_local = _ThreadLocal()
_greenlet_ids: "weakref.WeakKeyDictionary[object, int]" = weakref.WeakKeyDictionary()


def current_task_id() -> int:
    """Return the ID of the current thread or greenlet. IDs are never reused within a process."""
    greenlet = spawned_greenlet()
    return _local.task_id if greenlet is None else _greenlet_ids.setdefault(greenlet, next(task_id_counter))


def client_scope() -> EventLoop | None:
    """Return what the threads that can share a client have in common: nothing, since any of them can."""
    return None
