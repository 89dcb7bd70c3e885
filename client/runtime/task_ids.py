"""Unique IDs for threads and tasks. Python's own IDs are unsuitable, because they are reused once their owner exits."""

import itertools
import os
import sys
import threading
import weakref

from .green import spawned_greenlet

task_id_counter = itertools.count(1 + int.from_bytes(os.urandom(6), "big"))
"""Each process starts at a random offset, because it may take over another process's session, whose task IDs stay in
use for as long as their leases are held.
"""

asyncio_task_ids: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()


class _Life:
    """Lives as long as a thread. A `threading.Thread` can outlive its thread, and never ends if C code started that."""


class _ThreadLocal(threading.local):
    def __init__(self) -> None:
        self.task_id = next(task_id_counter)
        self.life = _Life()


_local = _ThreadLocal()
_greenlet_ids: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()


def current_thread_id() -> int:
    """Return the ID of the current thread or greenlet. IDs are never reused within a process."""
    greenlet = spawned_greenlet()
    return _local.task_id if greenlet is None else _greenlet_ids.setdefault(greenlet, next(task_id_counter))


def refer_to_thread() -> weakref.ref[object]:
    """Return a reference to the current thread or greenlet, for `is_thread_alive`. It keeps nothing alive."""
    return weakref.ref(spawned_greenlet() or _local.life)


def is_thread_alive(thread: weakref.ref[object]) -> bool:
    life = thread()
    return life is not None and not getattr(life, "dead", False)  # a greenlet can outlive its work


def list_caller_ids() -> list[int]:
    """Return the IDs that the calling code has in the two APIs: its thread's, and its asyncio task's if it has one."""
    ids = [current_thread_id()]
    if asyncio_task_ids:  # otherwise asyncio, which is slow to import, may not be loaded
        asyncio = sys.modules["asyncio"]
        loop = asyncio._get_running_loop()  # exported despite the underscore
        if loop is not None and (task := asyncio.current_task(loop)) in asyncio_task_ids:
            ids.append(asyncio_task_ids[task])
    return ids
