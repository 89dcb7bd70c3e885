"""Task IDs, used to track which task owns a lease."""

import asyncio

from ..runtime.task_ids import asyncio_task_ids, task_id_counter
from ..shared.task_leases import principals
from .loop import running_loop


def current_task_id() -> int:
    """Return the ID of the current task, or 0 outside a task. IDs are never reused."""
    task = asyncio.current_task(running_loop())
    if task is None:
        return 0
    task_id = asyncio_task_ids.get(task)
    if task_id is None:
        task_id = asyncio_task_ids[task] = next(task_id_counter)
    return task_id


def current_task() -> object:
    """Return an object that lives as long as the current task, or None outside a task."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return None
    return principals.get(task, task)


def client_scope() -> asyncio.AbstractEventLoop:
    """Return what the tasks that can share a client have in common: their event loop."""
    return running_loop()
