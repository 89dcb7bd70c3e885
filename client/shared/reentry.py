"""Keeps unrelated asyncio tasks from sharing a blocking reentrant lock, which would take their thread for its owner.

A task that the holder starts works on its behalf, so it may re-enter the lock.
"""

import weakref
from contextvars import ContextVar
from typing import Any, Final

from ...platforms.event_loops import running_task
from ..errors import AcquireTimeout, LockMisused
from ..resources import format_resources
from ..runtime.task_ids import current_thread_id
from .holds import Hold
from .lease import was_released

_inherited: Final = ContextVar[tuple[weakref.ref[Hold[Any]], ...]]("lessor_reentrant_holds", default=())
"""The outermost holds of the current task, and those that its ancestors had when they started it."""


def note_owner(outermost: Hold[Any]) -> None:
    """Record the asyncio task that has acquired a lock of the blocking API, if any."""
    if (task := running_task()) is not None and outermost.task_id == current_thread_id():
        outermost.asyncio_task = weakref.ref(task)
        active = [reference for reference in _inherited.get() if (hold := reference()) and _is_active(hold)]
        _inherited.set((*active, weakref.ref(outermost)))


def _is_active(outermost: Hold[Any]) -> bool:
    """Return whether the lock is still in use. A task that has re-entered it may outlast the outermost hold."""
    return not outermost.exited or (outermost.granted and not was_released(outermost.lease))


def is_foreign(outermost: Hold[Any]) -> bool:
    """Return whether an unrelated task has this hold. One that has ended, as a notebook's cell does, has left it."""
    if outermost.asyncio_task is None or (owner := outermost.asyncio_task()) is None or owner.done():
        return False
    return running_task() not in (None, owner) and weakref.ref(outermost) not in _inherited.get()


def refuse_stranger(outermost: Hold[Any], *, may_wait: bool) -> None:
    """Raise instead of re-entering the hold of an unrelated task."""
    if not is_foreign(outermost):
        return
    cause = f"another task of this thread holds {format_resources(outermost.lease.resources)}"
    if not may_wait:
        raise AcquireTimeout(cause)
    raise LockMisused(f"{cause}, and a wait would block it; in a coroutine, use the reentrant lock of `lessor.aio`")
