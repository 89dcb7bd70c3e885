"""The signals of `lessor lock`: its main thread receives them one by one, so that they interrupt nothing."""

import ctypes
import os
import select
import signal
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

ENDING: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGALRM)
"""Signals that end the wait for a lease. SIGALRM is one of them because `perl -e 'alarm 10; exec @ARGV'` and similar
tools limit the time of a command with an alarm that goes off in this process."""

FORWARDED: Final = (*ENDING, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that are forwarded to the command."""

FROM_THE_KEYBOARD: Final = (signal.SIGINT, signal.SIGQUIT)
FROM_THE_KERNEL: Final = 0x80  # SI_KERNEL: the terminal sent the signal, to every process in the foreground

_libc = ctypes.CDLL(None)
_SignalSet = ctypes.c_uint64 * 16  # sigset_t
_SignalInfo = ctypes.c_int * 32  # siginfo_t, which begins with si_signo, si_errno and si_code
_Timeout = ctypes.c_long * 2  # struct timespec


class Received(NamedTuple):
    """A signal that this process has received."""

    number: int
    from_terminal: bool

    @property
    def reached_command(self) -> bool:
        """Whether the command received it, too: a terminal sends Ctrl-C to every process in the foreground."""
        return self.from_terminal and self.number in FROM_THE_KEYBOARD


class Signals:
    """Receives signals in the main thread."""

    def __init__(self, numbers: Iterable[signal.Signals]) -> None:
        """Take over these signals, except those that are ignored: nohup ignores SIGHUP on purpose."""
        wanted = {number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN} | {signal.SIGCHLD}
        self._source = _BlockedSignals(wanted) if hasattr(signal, "sigtimedwait") else _PipedSignals(wanted)

    def next(self, timeout: float) -> Received | None:
        """Return the next signal, None after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while True:
            received = self._source.receive(max(0.0, deadline - time.monotonic()))
            if received is not None or time.monotonic() >= deadline:
                return received

    def wake(self) -> None:
        """Make `next` return; called by other threads."""
        self._source.wake()

    def restore(self) -> None:
        """Give the signals back, in this process or in a child before its exec."""
        self._source.restore()


class _BlockedSignals:
    """Blocks the signals and fetches them with `sigtimedwait`, which also reports whether a terminal sent them."""

    def __init__(self, numbers: set[signal.Signals]) -> None:
        self._numbers = {*numbers, signal.SIGRTMIN}
        self._main = threading.get_ident()
        # A late `wake`, after the signals are restored, must not end the process.
        signal.signal(signal.SIGRTMIN, lambda *_: None)
        self._before = signal.pthread_sigmask(signal.SIG_BLOCK, self._numbers)

    def receive(self, timeout: float) -> Received | None:
        """Return None after `timeout` seconds, or if the wait was interrupted.

        Python's `sigtimedwait` returns uninitialised memory as a signal if the process was stopped past the timeout.
        """
        wanted, info = _SignalSet(), _SignalInfo()
        for each in self._numbers:
            _libc.sigaddset(wanted, each)
        if _libc.sigtimedwait(wanted, info, _Timeout(*divmod(int(timeout * 10**9), 10**9))) < 0:
            return None
        number, _, code = info[:3]
        return Received(number, code == FROM_THE_KERNEL)

    def wake(self) -> None:
        signal.pthread_kill(self._main, signal.SIGRTMIN)

    def restore(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._before)


class _PipedSignals:
    """For macOS, which has no `sigtimedwait`: Python's own handler writes the number of each signal to a pipe."""

    def __init__(self, numbers: set[signal.Signals]) -> None:
        # The pipe is never closed: a late `wake` would write to whichever file got its descriptor.
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._write_end, False)
        self._wakeup_before = signal.set_wakeup_fd(self._write_end, warn_on_full_buffer=False)
        self._handlers_before = {number: signal.signal(number, lambda *_: None) for number in numbers}

    def receive(self, timeout: float) -> Received | None:
        poll = select.poll()
        poll.register(self._read_end, select.POLLIN)
        if not poll.poll(timeout * 1000):
            return None
        (number,) = os.read(self._read_end, 1)
        # The sender is unknown. Assume the terminal whenever it could be: many programs abort on a second Ctrl-C.
        return Received(number, number in FROM_THE_KEYBOARD and _in_foreground())

    def wake(self) -> None:
        with suppress(BlockingIOError):  # a full pipe wakes the reader, too
            os.write(self._write_end, b"\0")

    def restore(self) -> None:
        for number, handler in self._handlers_before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup_before)


def _in_foreground() -> bool:
    """Return whether this process belongs to the foreground job of a terminal."""
    try:
        with Path("/dev/tty").open("rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
