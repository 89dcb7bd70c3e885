"""Logging for the code that renews leases and detects their loss, which a blocked log handler must not stall (P8)."""

import logging
from contextlib import suppress
from functools import partial
from typing import Final

from ...platforms import native
from ..errors import Unavailable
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
    with suppress(Exception):  # a message is never worth stopping the engine for
        _writers[:] = stuck = [writer for writer in _writers if writer.is_alive()]
        if len(stuck) < WRITERS_MAX:
            writer = native.start_thread(partial(_log, logger, level, message, arguments, error), "lessor-log")
            _writers.append(writer)
            if not stuck:
                writer.join(WAIT_S)


def _log(
    logger: logging.Logger, level: int, message: str, arguments: tuple[object, ...], error: BaseException | None
) -> None:
    if error is None:
        logger.log(level, message, *arguments)
    elif logger.isEnabledFor(level):
        record = logger.makeRecord(
            logger.name, level, __file__, 0, message, arguments, (type(error), error, error.__traceback__)
        )
        # The usual traceback needs imports, which our threads must not run, and which are too slow to run in advance.
        lines, step = ["Traceback (most recent call last):"], error.__traceback__
        while step:
            code = step.tb_frame.f_code
            lines.append(f'  File "{code.co_filename}", line {step.tb_lineno}, in {code.co_name}')
            step = step.tb_next
        record.exc_text = "\n".join([*lines, repr(error)])
        logger.handle(record)


def report_failure(logger: logging.Logger, message: str, error: BaseException) -> Unavailable:
    """Log what has stopped an engine if that is possible, and return the error for its callers."""
    cause = type(error).__name__
    with suppress(BaseException):  # the callers must be told in any case
        log_from_engine(logger, logging.ERROR, message, error=error)
    with suppress(BaseException):
        cause = repr(error)
    unavailable = Unavailable(f"{message}: {cause}", indefinite=True)
    unavailable.__cause__ = error
    return unavailable
