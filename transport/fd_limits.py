"""File descriptors: how many this process may open, and whether enough are left for ZeroMQ.

ZeroMQ aborts the whole process if it gets no threads, or no descriptors for them. So nothing is requested of it while
there are too few.
"""

import errno
import os
import sys
from typing import Final

from ..core import limits
from ..core.errors import LessorError
from . import native

if sys.platform != "win32":
    import resource

UNBOUNDED: Final = 1 << 30
"""Stands for no limit."""


class NoDescriptors(LessorError):
    """This process has no file descriptors or threads left for a connection. That may change at any moment."""


def limit() -> int:
    """Return how many descriptors this process may have open."""
    if sys.platform == "win32":
        return UNBOUNDED
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return UNBOUNDED if soft == resource.RLIM_INFINITY else soft


def raise_limit() -> int:
    """Raise the limit of this process as far as it may, up to `DESCRIPTORS_MAX`. Return the new limit."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = limits.DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, limits.DESCRIPTORS_MAX)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            except (OSError, ValueError):
                pass  # as on macOS, where another limit is lower
    return limit()


def shortage(error: Exception) -> NoDescriptors | None:
    """Return what an error says about descriptors or threads that the system refused; None if it was another one."""
    if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE):
        return NoDescriptors(
            f"this process has no file descriptors left for a connection; it may have {limit()} (`ulimit -n`)"
        )
    if isinstance(error, RuntimeError) and "start new thread" in str(error):
        return NoDescriptors("this process may start no more threads (`ulimit -u`, or the limit of its container)")
    return None


def need(count: int) -> None:
    """Check that this many descriptors are free.

    Raises:
        NoDescriptors: there are fewer.
    """
    taken: list[int] = []
    try:
        while len(taken) < count:
            taken += os.pipe()
    except OSError as error:
        raise shortage(error) or error from None
    finally:
        for one in taken:
            os.close(one)


def need_threads(count: int) -> None:
    """Check that this process may start as many threads.

    Raises:
        NoDescriptors: it may not.
    """
    gate = native.allocate_lock()
    gate.acquire()

    def wait() -> None:
        with gate:
            pass

    started: list[native.Thread] = []
    try:
        for _ in range(count):
            started.append(native.start_thread(wait, "lessor-trial"))  # noqa: PERF401 - kept if the next one fails
    except RuntimeError as error:
        raise shortage(error) or error from None
    finally:
        gate.release()
        for thread in started:
            thread.join()


def lowest_free() -> int:
    """Return the number that the next descriptor will have, or the limit if none is free."""
    try:
        out, into = os.pipe()
    except OSError:
        return limit()
    os.close(out)
    os.close(into)
    return min(out, into)
