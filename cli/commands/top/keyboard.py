"""Single keys from a terminal, without Enter."""

import os
import select
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

Pressed = Callable[[bytes, float], bool]
"""Returns whether this key is pressed within so many seconds."""


@contextmanager
def single_keys() -> Iterator[Pressed]:
    """Let keys arrive at once, and print none, while this is used. Without a terminal no key is ever pressed."""
    if sys.platform == "win32" or not sys.stdin.isatty():
        yield _never
        return
    import termios
    import tty

    settings = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield _pressed
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)


def _never(_key: bytes, timeout_s: float) -> bool:
    time.sleep(timeout_s)
    return False


def _pressed(key: bytes, timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while (left := deadline - time.monotonic()) > 0:
        if select.select([sys.stdin], [], [], left)[0]:
            keys = os.read(sys.stdin.fileno(), 64)
            if key in keys or not keys:  # without any, the terminal is gone
                return True
    return False
