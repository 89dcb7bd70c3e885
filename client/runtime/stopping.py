"""Stops a process that has lost its lease: it either handles the signal or ends.

Sending the signal is not enough. SIGTERM may be ignored or blocked, and a container's main process (PID 1) receives
only the signals that it handles, so not even SIGKILL, from inside the container.
"""

import os
import signal
import sys
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Final
lazy import ctypes

from ...platforms import native

if sys.platform == "win32":
    from .windows_signals import interrupt_or_exit

SIGNALS: Final = {"terminate": signal.SIGTERM, "kill": getattr(signal, "SIGKILL", signal.SIGTERM)}
"""The signal for each string value of `on_lost`. Windows has no SIGKILL, but there `os.kill` cannot be handled."""

STAND_INS: Final[list[object]] = []
"""lessor's own handlers, which only delay a signal's default action. A process that has lost a lease must not wait."""

OWN_STATUS: Final = Path("/proc/self/status")


def stop_this_process(action: str) -> None:
    """Send the action's signal. Unless a handler takes it, exit with the status that a shell would report for it."""
    signum, handled = SIGNALS[action], False
    try:
        if sys.platform != "win32" or action == "kill":
            handled = action == "terminate" and is_handled_here(signum) and signal.getsignal(signum) not in STAND_INS
            os.kill(os.getpid(), signum)
        elif callable(handler := signal.getsignal(signum)) and handler not in STAND_INS:  # `os.kill` bypasses handlers
            interrupt_or_exit(signum, 128 + signum)
            handled = True
    finally:
        if not handled:
            os._exit(128 + signum)


def is_handled(status: Path, signum: int) -> bool | None:
    """Return whether a process has a handler for the signal, or None if its status file in /proc does not say."""
    with suppress(OSError):
        for line in _read_without_blocking(status).splitlines():
            if line.startswith(b"SigCgt:"):
                return bool(int(line.split()[1], 16) >> (signum - 1) & 1)
    return None


def _read_without_blocking(path: Path) -> bytes:
    """Read a file in /proc, in a way that detectors of blocking calls accept in an event loop."""
    fd = native.open_fd(path, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))  # Windows has neither
    try:
        return b"".join(iter(partial(native.read, fd, 1 << 16), b""))
    finally:
        native.close(fd)


def is_handled_here(signum: int) -> bool:
    # Python does not know about handlers that C code, such as uWSGI, has installed since it started.
    return signal.getsignal(signum) not in (signal.SIG_DFL, signal.SIG_IGN) or bool(is_handled(OWN_STATUS, signum))


def prepare_fatal_signal() -> int:
    """Return a signal with which a child can end this process, even while it holds the GIL."""
    if os.getpid() != 1:
        return signal.SIGKILL
    signum = _install_exit_handler()
    native.get_original("signal", "pthread_sigmask")(signal.SIG_UNBLOCK, [signum])
    return signum


@cache
def _install_exit_handler() -> int:
    """Make C's `_exit` the handler of an unused real-time signal, whose number thus becomes the exit status."""
    # Emulators and debuggers reserve the highest numbers, and libraries allocate from the lowest.
    unused = (signum for signum in range(signal.SIGRTMAX - 4, signal.SIGRTMIN, -1) if not is_handled_here(signum))
    signum, libc = next(unused, signal.SIGRTMAX), ctypes.CDLL(None)
    libc.signal(signum, libc["_exit"])
    return signum
