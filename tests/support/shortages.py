"""Simulates running out of memory or threads."""

from typing import NoReturn


class Panic(BaseException):
    """Like the panic that a Rust extension raises when it runs out of memory."""


def refuse_thread(*_: object, **__: object) -> NoReturn:
    """Stand in for `threading.Thread.start` or the function that it calls."""
    raise RuntimeError("can't start new thread")
