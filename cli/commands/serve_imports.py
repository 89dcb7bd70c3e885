"""Keeps packages that a node does not use out of its process."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from ..errors import guard_server_import


@contextmanager
def importing_node(command: str) -> Iterator[None]:
    """Like `guard_server_import`, but hide pandas and NumPy, which sqlite-utils imports if they are installed.

    They take longer than the rest of the start, and about 50 MB. A custom store can still import them afterwards.
    """
    hidden = [package for package in ("numpy", "pandas") if package not in sys.modules]
    for package in hidden:
        sys.modules[package] = None  # type: ignore[assignment]
    try:
        with guard_server_import(command):
            yield
    finally:
        for package in hidden:
            del sys.modules[package]
