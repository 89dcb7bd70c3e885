"""Runs user callbacks sequentially. Exceptions are logged and do not propagate."""

import functools
import inspect
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib import import_module

from ..logs import log

Callbacks = Iterable[Callable[[], object]]
"""Callbacks with their arguments bound. The iterator is advanced only after the previous callback has finished."""


@functools.cache
def import_traceback_modules() -> None:
    """Import what logging a callback's exception may need, because our threads must not; see `platforms/native.py`."""
    for name in ("ast", "linecache", "textwrap", "tokenize", "unicodedata", "_suggestions", "_colorize"):
        with suppress(ImportError):  # two of them are private to CPython
            import_module(name)


def call_safely(callback: Callable[[], object]) -> object:
    """Return the result of a callback, or None if it raises."""
    try:
        return callback()
    except Exception:
        log.exception("a callback failed")
        return None


def run_callbacks_in_thread(callbacks: Callbacks) -> None:
    """Like `run_callbacks`, for a thread that `sys.exit` would end in silence, without stopping the program."""
    remaining = iter(callbacks)
    while True:
        try:
            run_callbacks(remaining)
        except (SystemExit, KeyboardInterrupt) as error:
            log.warning(
                "a callback raised %s, which cannot stop the program, because callbacks run in a separate thread; to "
                "stop it after a loss, pass on_lost='terminate' or 'kill', or set an event that the main thread checks",
                type(error).__name__,
            )
        else:
            return


def run_callbacks(callbacks: Callbacks) -> None:
    """Run callbacks without an event loop."""
    for callback in callbacks:
        result = call_safely(callback)
        if inspect.iscoroutine(result):  # `check_callback` cannot see through a lambda or wrapper
            result.close()
            log.error(
                "a callback returned the coroutine %s, which the blocking client cannot run; use lessor.aio",
                result.__qualname__,
            )
