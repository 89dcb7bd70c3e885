"""Synchronous signal handling: the main thread dequeues signals one at a time, so they never interrupt other code."""

import ctypes
import os
import signal
import socket
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ....platforms.posix import TERMINATION_SIGNALS
from ....transport.descriptors import BorrowedSocket


def _find_signals(*names: str) -> tuple[signal.Signals, ...]:
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


TERMINATING: Final = (*TERMINATION_SIGNALS, *_find_signals("SIGQUIT", "SIGALRM"))
"""Signals that abort the wait for a lease. SIGALRM is included because wrappers like `perl -e 'alarm 10; exec @ARGV'`
enforce a timeout by setting an alarm, which then fires in this process."""

FORWARDED: Final = (*TERMINATING, *_find_signals("SIGUSR1", "SIGUSR2"))
"""Signals that are forwarded to the command."""

KEYBOARD_SIGNALS: Final = _find_signals("SIGINT", "SIGQUIT")
SI_KERNEL: Final = 0x80  # the si_code of a signal that the terminal sent to the foreground process group

_SignalSet = ctypes.c_uint64 * 16  # sigset_t
_SignalInfo = ctypes.c_int * 32  # siginfo_t, which begins with si_signo, si_errno and si_code
_Timespec = ctypes.c_long * 2  # struct timespec


class ReceivedSignal(NamedTuple):
    number: int
    from_terminal: bool

    @property
    def reached_command(self) -> bool:
        """Whether the command also received this signal. Ctrl-C goes to the whole foreground process group."""
        return self.from_terminal and self.number in KEYBOARD_SIGNALS


class SignalReceiver:
    """Receives signals in the main thread."""

    def __init__(self, numbers: Iterable[signal.Signals]) -> None:
        """Start receiving these signals. Ignored signals stay ignored, because nohup ignores SIGHUP on purpose."""
        mask = {number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN}
        mask.update(_find_signals("SIGCHLD"))
        self._source = _BlockedSignals(mask) if hasattr(signal, "sigtimedwait") else _PipedSignals(mask)
        self.has_had_ctrl_c = False

    def next(self, timeout: float) -> ReceivedSignal | None:
        """Return the next signal, or None after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while True:
            received = self._source.receive(max(0.0, deadline - time.monotonic()))
            self.has_had_ctrl_c |= received == ReceivedSignal(signal.SIGINT, from_terminal=True)
            if received is not None or time.monotonic() >= deadline:
                return received

    def wake(self) -> None:
        """Make `next` return early. Safe to call from any thread."""
        self._source.wake()

    def restore(self) -> None:
        """Restore the previous signal handling, either in this process or in a child before exec."""
        self._source.restore()


class _BlockedSignals:
    """Blocks the signals and dequeues them with `sigtimedwait`, which also reports whether a terminal sent them."""

    def __init__(self, numbers: set[signal.Signals]) -> None:
        self._libc = ctypes.CDLL(None)
        self._numbers = {*numbers, signal.SIGRTMIN}
        self._main_thread = threading.get_ident()
        # A `wake` that arrives after `restore` must not kill the process.
        signal.signal(signal.SIGRTMIN, lambda *_: None)
        self._previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, self._numbers)

    def receive(self, timeout: float) -> ReceivedSignal | None:
        """Return the next signal, or None on timeout or if the wait was interrupted.

        This calls libc directly because Python's `sigtimedwait` returns uninitialized memory as a signal if the process
        was suspended past the timeout.
        """
        mask, info = _SignalSet(), _SignalInfo()
        for signum in self._numbers:
            self._libc.sigaddset(mask, signum)
        if self._libc.sigtimedwait(mask, info, _Timespec(*divmod(int(timeout * 10**9), 10**9))) < 0:
            return None
        number, _, code = info[:3]
        return ReceivedSignal(number, code == SI_KERNEL)

    def wake(self) -> None:
        signal.pthread_kill(self._main_thread, signal.SIGRTMIN)

    def restore(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._previous_mask)


class _PipedSignals:
    """The fallback for macOS and Windows, which lack `sigtimedwait`: reads signal numbers from a wakeup socket."""

    def __init__(self, numbers: set[signal.Signals]) -> None:
        # Never close the sockets, or a late `wake` could write to an unrelated file that has reused the descriptor.
        self._reader, self._writer = (BorrowedSocket(end.detach()) for end in socket.socketpair())
        self._writer.setblocking(False)
        self._previous_wakeup_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        self._previous_handlers = {number: signal.signal(number, lambda *_: None) for number in numbers}

    def receive(self, timeout: float) -> ReceivedSignal | None:
        self._reader.settimeout(timeout)
        try:
            (number,) = self._reader.recv(1)
        except TimeoutError, BlockingIOError:
            return None
        # The sender is unknown. When in doubt, assume it was the terminal, so that the signal is not forwarded: many
        # programs abort if they receive Ctrl-C twice.
        return ReceivedSignal(number, number in KEYBOARD_SIGNALS and _is_foreground())

    def wake(self) -> None:
        with suppress(BlockingIOError):  # if the buffer is full, the reader will wake up anyway
            self._writer.send(b"\0")

    def restore(self) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._previous_wakeup_fd)


def _is_foreground() -> bool:
    """Return whether this process belongs to the foreground job of a terminal."""
    try:
        with Path("/dev/tty").open("rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError, AttributeError:  # there is no terminal, or no job control
        return False
