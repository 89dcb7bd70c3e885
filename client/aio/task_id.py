"""Tells tasks apart, for what belongs to the task that has asked for it."""

import asyncio
import weakref

from ..shared.task_ids import numbers
from .loop import running_loop

_tasks: "weakref.WeakKeyDictionary[asyncio.Task[object], int]" = weakref.WeakKeyDictionary()


def current_task_id() -> int:
    """Return the number of the task that runs now, which no other one has had or will have; 0 if there is none."""
    task = asyncio.current_task(running_loop())
    if task is None:
        return 0
    number = _tasks.get(task)
    if number is None:
        number = _tasks[task] = next(numbers)
    return number
