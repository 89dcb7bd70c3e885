"""Keeps packages that a node does not use out of its process."""

import sys
from importlib import import_module

from ..errors import require_server


def prepare_node_imports(command: str) -> None:
    """Require the server extra, and import sqlite-utils without pandas and NumPy, which it loads if they are installed.

    They take longer than the rest of the start, and about 50 MB. A custom store can still import them afterwards.
    """
    require_server(command)
    hidden = [package for package in ("numpy", "pandas") if package not in sys.modules]
    for package in hidden:
        sys.modules[package] = None  # type: ignore[assignment]
    try:
        import_module("sqlite_utils")
    finally:
        for package in hidden:
            del sys.modules[package]
