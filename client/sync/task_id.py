"""Thread and greenlet IDs, used to track which of them owns a lease."""

import logging
import threading

from ..runtime.engine_log import log_from_engine
from ..runtime.green import spawned_greenlet
from ..runtime.task_ids import current_thread_id
from ..warnings import is_first_warning
lazy from ..shared.client_ref import EventLoop

current_task_id = current_thread_id


def current_task() -> object:
    """Return an object that lives as long as the current thread or greenlet."""
    return spawned_greenlet() or threading.current_thread()


def client_scope() -> EventLoop | None:
    """Return what the threads that can share a client have in common: nothing, since any of them can."""
    return None


def warn_about_event_loop() -> None:
    """Warn once that a queued caller is blocking its event loop. This runs in the engine thread.

    Notebooks run all their code inside an event loop, so this must not raise, and its advice must be safe there too.
    """
    if not is_first_warning("blocked_event_loop"):
        return
    log_from_engine(
        logging.getLogger("lessor.client.lock"),
        logging.WARNING,
        "waiting for a lock blocks the event loop of this thread, and never ends if the holder needs that loop. In a "
        "notebook's cell, no change is needed. In a coroutine, use `async with lessor.aio.lock(...)`, or move the "
        "whole locked block into a function, and call it with `await asyncio.to_thread(function)`",
    )
