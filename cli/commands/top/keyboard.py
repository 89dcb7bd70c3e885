"""Reads key presses from the terminal without waiting for Enter."""

import os
import select
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
lazy import termios
lazy import tty

KeyWaiter = Callable[[bytes, float], bool]
"""Takes a key and a timeout in seconds, and returns whether the key was pressed in time."""


@contextmanager
def cbreak_mode() -> Iterator[KeyWaiter]:
    """Disable line buffering and echo, and yield a function that waits for a key.

    If stdin is not a terminal, that function always times out.
    """
    if not sys.stdin.isatty():
        yield _sleep
        return
    if sys.platform == "win32":
        yield _poll_console
        return
    saved_settings = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield _wait_for_key
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, saved_settings)


def _sleep(_key: bytes, timeout_s: float) -> bool:
    time.sleep(timeout_s)
    return False


if sys.platform == "win32":
    import msvcrt

    def _poll_console(key: bytes, timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if not msvcrt.kbhit():
                time.sleep(0.05)
            elif msvcrt.getch() == key:
                return True
        return False


def _wait_for_key(key: bytes, timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while (remaining := deadline - time.monotonic()) > 0:
        if select.select([sys.stdin], [], [], remaining)[0]:
            keys = os.read(sys.stdin.fileno(), 64)
            if key in keys or not keys:  # EOF means that the terminal was closed
                return True
    return False
