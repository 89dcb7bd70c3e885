"""Lets the work of `once` finish although its caller is cancelled."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeAlias, TypeVar

from ...core.text import format_name
from ..shared.once import log

R = TypeVar("R")

Work: TypeAlias = Callable[[], Awaitable[R]]

_running: Final[set[asyncio.Task[Any]]] = set()
"""An event loop keeps only weak references to its tasks, and these can outlive their callers."""


async def run_shielded(
    run_locked: Callable[[Work[R]], Coroutine[Any, Any, R]], work: Work[R], path: tuple[str, ...]
) -> R:
    """Call `run_locked(work)` in a task of its own, which a cancellation reaches only until the work has started.

    A cancelled caller waits for that task, because a framework takes away what the work needs once its request has
    ended, as Django does with the thread of `sync_to_async`. It waits only once: anyio repeats a cancellation at every
    `await`, so a loop would spin.
    """
    has_started = False

    def start() -> Awaitable[R]:
        nonlocal has_started
        has_started = True
        return work()

    def report(_: object) -> None:
        """Log an exception that the caller will not see. Raising it instead would swallow the cancellation."""
        if not task.cancelled() and (error := task.exception()) is not None and has_started:
            log.error("the call for %s failed after its caller had been cancelled", format_name(path), exc_info=error)

    task = asyncio.create_task(run_locked(start), name=f"once {format_name(path)}")
    _running.add(task)
    task.add_done_callback(_running.discard)
    try:
        await asyncio.wait([task])  # unlike `await task`, this does not pass a cancellation on
    except asyncio.CancelledError:
        task.add_done_callback(report)
        if not has_started:
            task.cancel()
        await asyncio.wait([task])
        raise
    return task.result()
