"""Thread and greenlet IDs, used to track which of them owns a lease."""

import functools
import logging
import sys
import threading
import weakref

from ..runtime.green import spawned_greenlet
from ..runtime.task_ids import task_id_counter
from ..shared.client_ref import EventLoop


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
    asyncio = sys.modules.get("asyncio")
    if asyncio is not None and asyncio._get_running_loop() is not None:  # noqa: SLF001 - exported despite the underscore
        _warn_about_event_loop()
    return None


@functools.cache
def _warn_about_event_loop() -> None:
    """Warn once instead of raising, because notebooks run all their code inside an event loop."""
    logging.getLogger("lessor.client.lock").warning(
        "lessor.lock blocks the event loop while it waits, and hangs if the holder is a task of the same loop; "
        "in a coroutine, use `async with lessor.aio.lock(...)`"
    )
