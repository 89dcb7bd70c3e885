"""Stops `lessor serve` on a signal, whether its node is running or still starting."""

import logging
import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Final

from ...platforms.posix import HANGUP, TERMINATION_SIGNALS
from .. import exit_codes
from ..streams import drain_output

START_GRACE_S: Final = 2.0
"""How long a signal waits for a starting node, which may need minutes to check its data or to reach its database."""

FLUSH_TIMEOUT_S: Final = 0.2
"""How long to wait for pending log output to drain before an immediate exit."""

log = logging.getLogger("lessor")


class StopSignal:
    """Turns SIGTERM, SIGINT and SIGHUP into a graceful shutdown request that does not interrupt running code."""

    def __init__(self) -> None:
        self._signum = 0
        self._received = SimpleQueue[signal.Signals]()  # unlike an Event, it cannot deadlock a signal handler
        signal.signal(signal.SIGTERM, self._handle)
        signal.signal(signal.SIGINT, self._handle)
        if signal.getsignal(HANGUP) is not signal.SIG_IGN:  # respect nohup
            signal.signal(HANGUP, self._handle)

    @contextmanager
    def abandoning_slow_start(self) -> Iterator[None]:
        """End the process if this block is still running `START_GRACE_S` after a signal.

        Python runs no handler while the main thread is inside a database call, so a thread reads the wakeup socket.
        """
        (reader, writer), finished = socket.socketpair(), threading.Event()
        with writer:
            writer.settimeout(0)
            threading.Thread(target=_watch_start, args=(reader, finished), name="lessor-start", daemon=True).start()
            previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
            try:
                if self._signum:
                    writer.send(bytes([self._signum]))
                yield
            finally:
                finished.set()
                signal.set_wakeup_fd(previous)

    def wait(self, *, on_poll: Callable[[], str], interval_s: float) -> str:
        """Return the name of the first signal, or the first reason to stop that a periodic `on_poll` returns."""
        while True:
            with suppress(Empty):  # use a timeout, because a signal just before the wait would not wake it up
                return self._received.get(timeout=interval_s).name
            if reason := on_poll():
                return reason

    def _handle(self, signum: int, _frame: object) -> None:
        if self._signum:
            # Exit immediately on a second signal. This is safe because every acknowledged write is already on disk.
            drain_output(FLUSH_TIMEOUT_S)
            os._exit(exit_codes.SIGNALLED + signum)
        self._signum = signum
        self._received.put(signal.Signals(signum))


def _watch_start(reader: socket.socket, finished: threading.Event) -> None:
    with reader:
        while received := reader.recv(1):
            if received[0] in TERMINATION_SIGNALS and not finished.wait(START_GRACE_S):
                log.info("the node stopped on %s while it was starting", signal.Signals(received[0]).name)
                drain_output(FLUSH_TIMEOUT_S)
                os._exit(exit_codes.OK)  # as safe as a crash, and the node has acknowledged nothing yet
