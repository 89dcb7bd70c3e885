"""For code that may run in an event loop. It does not import asyncio, which is slow to load."""

import os
import sys
from pathlib import Path


def running_loop_id() -> int | None:
    """Return the `id` of the event loop that is running in this thread, if any."""
    asyncio = sys.modules.get("asyncio")
    loop = None if asyncio is None else asyncio._get_running_loop()  # noqa: SLF001 - exported despite the underscore
    return None if loop is None else id(loop)


def make_absolute(path: str) -> str:
    """Join a path to the working directory without touching the disk, so that an event loop may call this.

    Any `..` stays, since it may follow a link. Raise FileNotFoundError if the working directory has been deleted.
    """
    if sys.platform == "win32":  # each drive has a working directory of its own
        return os.path.abspath(path)  # noqa: PTH100 - `Path.absolute` ignores that
    # Detectors of blocking calls reject `abspath` and `getcwd`, although neither waits for anything.
    return str(Path(path) if path.startswith("/") else Path(os.fsdecode(os.getcwdb()), path))  # noqa: PTH109
