"""Logging for the code that renews leases and detects their loss, which a blocked log handler must not stall (P8)."""

import logging
from contextlib import suppress
from functools import partial
from typing import Final

from ...platforms import native
from .process import register_fork_hook

WAIT_S = 0.05
"""How long a message gets to be written. This keeps messages in order, and lets a process say why it is stopping."""

WRITERS_MAX: Final = 16
"""Further messages are dropped while this many are stuck in a handler."""

_writers: list[native.Thread] = []
register_fork_hook(_writers.clear)


def log_from_engine(
    logger: logging.Logger, level: int, message: str, *arguments: object, error: BaseException | None = None
) -> None:
    """Log a rare message on a thread of its own, or drop it if there is none to be had."""
    with suppress(RuntimeError, MemoryError):
        _writers[:] = stuck = [writer for writer in _writers if writer.is_alive()]
        if len(stuck) < WRITERS_MAX:
            writer = native.start_thread(partial(logger.log, level, message, *arguments, exc_info=error), "lessor-log")
            _writers.append(writer)
            if not stuck:
                writer.join(WAIT_S)
