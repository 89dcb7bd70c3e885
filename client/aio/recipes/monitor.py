"""Runs a task beside an `async with` block, which the task may cancel."""

import asyncio
from collections.abc import Callable, Coroutine

Event = asyncio.Event


def make_event() -> Event:
    return asyncio.Event()


class Monitor:
    """Starts `target` in a new task. Create it in the task that runs the block."""

    def __init__(self, target: Callable[[], Coroutine[None, None, None]]) -> None:
        self._block_task = asyncio.current_task()
        self._initial_cancelling = self._block_task.cancelling() if self._block_task else 0
        self._cancelled = self._stopped = False
        self._task = asyncio.create_task(target())

    def cancel_block(self, message: str) -> None:
        if self._block_task is not None and not self._stopped:
            self._cancelled = True
            self._block_task.cancel(message)

    def stop(self) -> None:
        self._stopped = True
        self._task.cancel()

    def absorb_cancellation(self, error: BaseException | None) -> bool:
        """Undo `cancel_block`, and return whether `error` is a cancellation that has no other source."""
        if not self._cancelled or self._block_task is None:
            return False
        self._cancelled = False
        return self._block_task.uncancel() <= self._initial_cancelling and isinstance(error, asyncio.CancelledError)
