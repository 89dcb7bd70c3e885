"""Warns when the work of `once` is cancelled halfway, because a retry then repeats what it has already done."""

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from ...core.text import format_name
from ..shared.once import log

R = TypeVar("R")


async def warn_if_cancelled(work: Awaitable[R], path: tuple[str, ...]) -> R:
    try:
        return await work
    except asyncio.CancelledError:
        log.warning(
            "the work for %s was cancelled while it was running, so it is not marked as done, and a retry can repeat "
            "it while its threads and requests still go on; if the cause is a caller that hangs up, pass "
            "shield=True to once, which lets the work finish first",
            format_name(path),
        )
        raise
