"""Stops `lessor serve` on a signal, whether its node is running or still starting."""

import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NoReturn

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
        self._is_starting = False
        self._abandoning = threading.Lock()
        # An Event can deadlock a signal handler.
        self._wakeup = threading.Lock()
        self._wakeup.acquire()
        signal.signal(signal.SIGTERM, self._handle)
        signal.signal(signal.SIGINT, self._handle)
        if signal.getsignal(HANGUP) is not signal.SIG_IGN:  # respect nohup
            signal.signal(HANGUP, self._handle)

    @contextmanager
    def abandoning_slow_start(self) -> Iterator[None]:
        """End the process if this block is still running `START_GRACE_S` after a signal.

        Python runs no handler while the main thread is inside a database call, so a thread reads the wakeup socket.
        The handler is needed too, because a custom store's event loop may replace that socket.
        """
        if sys.platform != "win32":  # a child's signals must not pass for the node's
            os.register_at_fork(after_in_child=lambda: self._is_starting and signal.set_wakeup_fd(-1))
        reader, writer = socket.socketpair()
        with writer:
            writer.settimeout(0)
            threading.Thread(target=self._watch_start, args=(reader,), name="lessor-start", daemon=True).start()
            previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
            self._is_starting = True
            try:
                if self._signum:
                    self._start_grace_period(self._signum)
                yield
            finally:
                self._is_starting = False
                signal.set_wakeup_fd(previous)

    def wait(self, *, on_poll: Callable[[], str], interval_s: float) -> str:
        """Return the name of the first signal, or the first reason to stop that a periodic `on_poll` returns."""
        # Use a timeout, because a signal that arrives just before the wait starts would not wake it up.
        while not self._wakeup.acquire(timeout=interval_s):
            if reason := on_poll():
                return reason
        return signal.Signals(self._signum).name

    def _handle(self, signum: int, _frame: object) -> None:
        if self._signum:
            _exit_immediately(exit_codes.SIGNALLED + signum)
        self._signum = signum
        self._wakeup.release()
        if self._is_starting:
            self._start_grace_period(signum)

    def _watch_start(self, reader: socket.socket) -> None:
        was_signalled = False
        with reader:
            while received := reader.recv(1):
                if (signum := received[0]) in TERMINATION_SIGNALS:
                    if was_signalled:
                        _exit_immediately(exit_codes.SIGNALLED + signum)
                    was_signalled = True
                    self._start_grace_period(signum)

    def _start_grace_period(self, signum: int) -> None:
        timer = threading.Timer(START_GRACE_S, self._abandon_start, (signum,))
        timer.daemon = True
        timer.start()

    def _abandon_start(self, signum: int) -> None:
        with self._abandoning:  # the handler and the thread may each have started a timer
            if self._is_starting:
                log.info("the node stopped on %s while it was starting", signal.Signals(signum).name)
                _exit_immediately(exit_codes.OK)


def _exit_immediately(code: int) -> NoReturn:
    """Skip the shutdown. This is as safe as a crash, because every acknowledged write is already on disk."""
    drain_output(FLUSH_TIMEOUT_S)
    os._exit(code)
