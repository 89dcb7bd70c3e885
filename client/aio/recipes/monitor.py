"""Runs a task beside an `async with` block, which the task may cancel."""

import asyncio
from collections.abc import Callable, Coroutine

from ..scope import BlockCanceller

Event = asyncio.Event


def make_event() -> Event:
    return asyncio.Event()


class Monitor(BlockCanceller):
    """Starts `target` in a new task. Create it in the task that runs the block."""

    def __init__(self, target: Callable[[], Coroutine[None, None, None]]) -> None:
        super().__init__()
        self._task = asyncio.create_task(target())

    def stop(self) -> None:
        super().stop()
        self._task.cancel()
