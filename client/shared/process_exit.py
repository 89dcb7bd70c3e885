"""What happens to clients when the interpreter ends: each gives back what it holds, within a bounded time."""

import logging
import os
import sys
import threading
import weakref
from contextlib import suppress
from importlib import import_module
from typing import Protocol

from ..clock import now_ms
from .process import check_fork, leave_to_parent, replace_after_fork

END_TIMEOUT_MS = 1_000
"""How long the end of the interpreter, or of a client that was collected, waits for the service to answer."""

END_PRIORITY = -1_000
"""Last of all: what the program itself has registered may still need its leases."""

log = logging.getLogger(__name__)


class Client(Protocol):
    """What a client must be able to do."""

    def begin_end(self) -> None:
        """Start to end, without waiting."""

    def wait_end(self, timeout_ms: int) -> None:
        """Wait for the end, but no longer than this."""


class Engine(Protocol):
    """An engine that ends by itself."""

    def join(self, timeout: float) -> None:
        """Wait for its end."""


_clients: "weakref.WeakSet[Client]" = weakref.WeakSet()
_ending: set[Engine] = set()
"""Engines of clients that were collected, while they end."""

_told_to_end: set[int] = set()
"""This process, once `multiprocessing` will tell it of its end; its parents, too."""


def end_with_process(client: Client) -> None:
    """End a client that is still there when the interpreter ends."""
    _clients.add(client)


def wait_at_exit(engine: Engine) -> None:
    """Have the end of the interpreter wait for that of an engine."""
    _ending.add(engine)


def has_ended(engine: Engine) -> None:
    """Stop waiting for an engine."""
    _ending.discard(engine)


def end_at_exit() -> None:
    """Have the clients that are open when this process ends give back what they hold.

    The package has registered `end_all` with `atexit`. A process that `multiprocessing` has started runs no such
    handlers, up to Python 3.14, but has others of its own; so has one of Celery's `billiard`, which is made after it.
    """
    if os.getpid() in _told_to_end:
        return
    for library in ("multiprocessing", "billiard"):
        process = sys.modules.get(f"{library}.process")
        if process is not None and process.current_process()._parent_pid is not None:  # noqa: SLF001 - both have it
            _told_to_end.add(os.getpid())
            import_module(f"{library}.util").Finalize(None, _end_after_threads, exitpriority=END_PRIORITY)


def _end_after_threads() -> None:
    """End all clients once no other thread goes on that this process waits for: it does so only after this."""
    others = [each for each in threading.enumerate() if each is not threading.current_thread() and not each.daemon]
    if not others:
        end_all()
        return

    def wait() -> None:
        for other in others:
            other.join()
        end_all()

    threading.Thread(target=wait, name="lessor-end").start()


def end_all() -> None:
    """End every client, as at the end of the process."""
    check_fork()
    clients = list(_clients)
    until_ms = now_ms() + END_TIMEOUT_MS
    for client in clients:
        try:
            client.begin_end()
        except Exception:  # the others are to end all the same
            log.exception("the end of a client failed")
    for client in clients:
        client.wait_end(max(0, until_ms - now_ms()))
    for engine in list(_ending):
        engine.join(max(0, until_ms - now_ms()) / 1000)
    _keep_exit_status()


def _keep_exit_status() -> None:
    """Let a program that Ctrl-C has ended die of SIGINT, as shells expect.

    CPython records that in a flag, which every `exec` of a text resets. Ending a client may have run one, since
    dataclasses and codecs are generated on first use. An `exec` that is interrupted sets the flag again.
    """
    interactive = hasattr(sys, "ps1")
    if type(getattr(sys, "last_value", None)) is KeyboardInterrupt and not interactive:
        with suppress(KeyboardInterrupt):
            exec("raise KeyboardInterrupt")  # noqa: S102 - a constant


def _leave_engines() -> None:
    for engine in _ending:
        leave_to_parent(engine)
    _ending.clear()


replace_after_fork(_leave_engines)
