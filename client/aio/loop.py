"""Event loop helpers."""

import asyncio
import sys
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ...platforms.modules import get_loaded

_NEEDS_ASYNCIO: Final = (
    "no running event loop: lessor.aio requires asyncio; with another framework, such as trio, run the blocking "
    "client (lessor.connect) in a thread"
)


def running_loop() -> asyncio.AbstractEventLoop:
    """Return the running event loop, or raise a RuntimeError that suggests using the blocking client."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(_NEEDS_ASYNCIO) from None


def check_not_trio() -> None:
    """Raise RuntimeError if the caller is running under trio. A missing loop is fine: one may be started later."""
    if (current_task := get_loaded("trio.lowlevel", "current_task")) is None:
        return
    try:
        current_task()
    except RuntimeError:
        return
    running_loop()


def is_current_loop(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether `loop` is running in the current thread."""
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> bool:
    """Schedule a callback from any thread. Return False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback)
    except RuntimeError:
        return False
    return True


def call_at_loop_end(method: Callable[[], Awaitable[None]]) -> object:
    """Await a method when the running loop shuts down, provided that its object keeps the returned one.

    asyncio has no such hook, but `asyncio.run` closes asynchronous generators after it has cancelled all tasks.
    """
    loop, reference = running_loop(), weakref.WeakMethod(method)

    async def wait_for_end() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            if (callback := reference()) is not None and is_current_loop(loop):  # otherwise it is being collected
                await callback()

    generator, hooks = wait_for_end(), sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(finalizer=None)  # the loop's finalizer would start a task, which might never run
        with suppress(StopIteration):
            generator.asend(None).send(None)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    return generator


def resolve[T](future: asyncio.Future[T], result: T) -> None:
    """Set the result of a future from any thread, unless it is already done."""
    if not is_current_loop(loop := future.get_loop()):
        call_soon(loop, partial(resolve, future, result))
    elif not future.done():
        future.set_result(result)
