"""Looks into the libraries that a program has imported, without importing any."""

import sys
from typing import Any


def get_loaded(module: str, name: str, default: Any = None) -> Any:
    """Return an attribute of a module, or `default` if the program has not imported that module so far.

    Being in `sys.modules` is not enough, because another thread may be in the middle of the import.
    """
    return getattr(sys.modules.get(module), name, default)
