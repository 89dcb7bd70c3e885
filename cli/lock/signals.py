"""The signals of `lessor lock`: its main thread receives them one by one, so that they interrupt nothing."""

import ctypes
import signal
import threading
import time
from collections.abc import Iterable
from typing import Final, NamedTuple

ENDING: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGALRM)
"""Signals that end the wait for a lease. SIGALRM is one of them because `perl -e 'alarm 10; exec @ARGV'` and similar
tools limit the time of a command with an alarm that goes off in this process."""

FORWARDED: Final = (*ENDING, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that are forwarded to the command."""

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
        return self.from_terminal and self.number in (signal.SIGINT, signal.SIGQUIT)


class Signals:
    """Receives signals in the main thread."""

    WAKE: Final = signal.SIGRTMIN

    def __init__(self, numbers: Iterable[signal.Signals]) -> None:
        """Block these signals, except those that are ignored: nohup ignores SIGHUP on purpose."""
        wanted = [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]
        self._all = {*wanted, signal.SIGCHLD, self.WAKE}
        self._main = threading.get_ident()
        # A late WAKE, after the signals are restored, must not end the process.
        signal.signal(self.WAKE, lambda *_: None)
        self._before = signal.pthread_sigmask(signal.SIG_BLOCK, self._all)

    def next(self, timeout: float) -> Received | None:
        """Return the next signal, None after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while True:
            received = _receive(self._all, max(0.0, deadline - time.monotonic()))
            if received is not None or time.monotonic() >= deadline:
                return received

    def wake(self) -> None:
        """Make `next` return; called by other threads."""
        signal.pthread_kill(self._main, self.WAKE)

    def restore(self) -> None:
        """Unblock the signals again, in this process or in a child before its exec."""
        signal.pthread_sigmask(signal.SIG_SETMASK, self._before)


def _receive(numbers: Iterable[int], timeout: float) -> Received | None:
    """Wait for one of these blocked signals. Return None after `timeout` seconds, or if the wait was interrupted.

    Python's `signal.sigtimedwait` returns uninitialised memory as a signal if the process was stopped past the timeout.
    """
    wanted, info = _SignalSet(), _SignalInfo()
    for number in numbers:
        _libc.sigaddset(wanted, number)
    if _libc.sigtimedwait(wanted, info, _Timeout(*divmod(int(timeout * 10**9), 10**9))) < 0:
        return None
    number, _, code = info[:3]
    return Received(number, code == FROM_THE_KERNEL)
