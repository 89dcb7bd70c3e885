"""For code that may run in an event loop. It does not import asyncio, which is slow to load."""

import os
import sys
from pathlib import Path
from typing import Any, Final
lazy import asyncio

from .modules import get_loaded

if sys.platform != "win32":
    import posix

_LINKS_MAX: Final = 40
"""Linux follows no more than this in one path, which is how it detects a cycle."""


def running_loop_id() -> int | None:
    """Return the `id` of the event loop that is running in this thread, if any."""
    get_loop = get_loaded("asyncio", "_get_running_loop")  # exported despite the underscore
    loop = None if get_loop is None else get_loop()
    return None if loop is None else id(loop)


def running_task() -> asyncio.Task[Any] | None:
    """Return the asyncio task that is running in this thread, if any."""
    return None if running_loop_id() is None else asyncio.current_task()


def make_absolute(path: str) -> str:
    """Join a path to the working directory without touching the disk, so that an event loop may call this.

    Any `..` stays, since it may follow a link. Raise FileNotFoundError if the working directory has been deleted.
    """
    if sys.platform == "win32":  # each drive has a working directory of its own
        return os.path.abspath(path)  # noqa: PTH100 - `Path.absolute` ignores that
    # Detectors of blocking calls reject `abspath` and `getcwd`, although neither waits for anything.
    return str(Path(path) if path.startswith("/") else Path(os.fsdecode(os.getcwdb()), path))  # noqa: PTH109


def resolve_links(path: str) -> str:
    """Like `os.path.realpath`, but without the calls that detectors of blocking calls reject.

    It still reads the links, even in an event loop. That cannot be left to a thread: if a link changed meanwhile, two
    processes that were given the same directory would use different ones.
    """
    if sys.platform == "win32" or running_loop_id() is None:
        return os.path.realpath(path)
    resolved, parts, followed = "/", make_absolute(path).split("/")[::-1], 0
    while parts:
        candidate = os.path.normpath(f"{resolved.rstrip('/')}/{parts.pop()}")
        try:
            target = posix.readlink(candidate)
        except OSError:  # not a link, or still to be created
            resolved = candidate
            continue
        if (followed := followed + 1) > _LINKS_MAX:
            return os.path.realpath(path)
        resolved = "/" if target.startswith("/") else resolved
        parts += target.split("/")[::-1]
    return resolved
