"""Recognizes a lock in a FastAPI dependency with `yield`, which ends only after the response has been sent.

This reads the stack. A wrong answer only keeps a lock until a commit instead of raising, or leaves a session unseen.
"""

import asyncio
import sys
from collections.abc import Callable
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from types import FrameType
from typing import Any


def find_dependency_runner() -> FrameType | None:
    """Return the frame of FastAPI, or of one of anyio's threads, that is running a generator which has called this."""
    frame: FrameType | None = sys._getframe(1) if "fastapi" in sys.modules else None  # noqa: SLF001 - it is documented
    is_generator = False
    while frame is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package in ("fastapi", "anyio"):
            return frame if is_generator else None
        if package not in ("lessor", "contextlib"):
            is_generator = bool(frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))
        frame = frame.f_back
    return None


def call_for_request(runner: FrameType, callback: Callable[[asyncio.Future[Any]], None]) -> None:
    """If a plain `def` is running in a thread, call back in the context of the task that awaits it.

    The thread has only a copy of that context, so the route would not see what the dependency has set there. The loop
    runs callbacks in order, so this one comes before the task resumes.
    """

    def call_back() -> None:
        graph = asyncio.capture_call_graph(future, limit=0)
        for waiter in graph.awaited_by if graph else ():
            if isinstance(task := waiter.future, asyncio.Task):
                task.get_context().run(callback, task)

    if isinstance(future := runner.f_locals.get("future"), asyncio.Future):
        future.get_loop().call_soon_threadsafe(call_back)
