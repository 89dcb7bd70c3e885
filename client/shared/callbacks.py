"""Runs the callbacks of users, one after another. An error in one is logged, and harms nothing."""

import inspect
import logging
from collections.abc import Callable, Iterable

log = logging.getLogger("lessor.client.shared.notify")

Callbacks = Iterable[Callable[[], object]]
"""Callbacks with their arguments. The next one is taken only when the last one has finished."""


def call(callback: Callable[[], object]) -> object:
    """Return the result of a callback, or None if it raises."""
    try:
        return callback()
    except Exception:
        log.exception("a callback failed")
        return None


def run_callbacks(callbacks: Callbacks) -> None:
    """Run callbacks where there is no event loop."""
    for callback in callbacks:
        result = call(callback)
        if inspect.iscoroutine(result):  # a lambda or a wrapper has hidden it from `check_callback`
            result.close()
            log.error(
                "a callback returned the coroutine %s, which the blocking client cannot run; use lessor.aio",
                result.__qualname__,
            )
