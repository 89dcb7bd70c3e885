"""What a program meets when the system refuses memory or threads."""

from typing import NoReturn


class Panic(BaseException):
    """As from a library in Rust that runs out of memory."""


def refuse_thread(*_: object, **__: object) -> NoReturn:
    """Replace `threading.Thread.start`, or what it calls."""
    raise RuntimeError("can't start new thread")
