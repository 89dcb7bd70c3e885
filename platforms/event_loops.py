"""Tells whether the caller runs in an event loop, without importing asyncio, which is slow to load."""

import sys


def running_loop_id() -> int | None:
    """Return the `id` of the event loop that is running in this thread, if any."""
    asyncio = sys.modules.get("asyncio")
    loop = None if asyncio is None else asyncio._get_running_loop()  # noqa: SLF001 - exported despite the underscore
    return None if loop is None else id(loop)
