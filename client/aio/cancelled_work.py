"""Warns when shielded work is cancelled all the same."""

import asyncio
from collections.abc import Awaitable

from ...core.text import format_name
from ..shared.once import log


async def warn_if_cancelled[R](work: Awaitable[R], path: tuple[str, ...]) -> R:
    try:
        return await work
    except asyncio.CancelledError:
        log.warning(
            "the work for %s was cancelled while it was running, so it is not marked as done, and a retry can repeat "
            "it; no shield helps against cancel_on_loss or the end of the event loop, so give a server that stops a "
            "grace period that is longer than the work",
            format_name(path),
        )
        raise
