"""Looks into the libraries that a program has imported, without importing any."""

import sys
from _thread import get_ident
from importlib import _bootstrap
from typing import Any


def get_loaded(module: str, name: str, default: Any = None) -> Any:
    """Return an attribute of a module, or `default` if the program has not imported that module so far.

    Being in `sys.modules` is not enough, because another thread may be in the middle of the import.
    """
    return getattr(sys.modules.get(module), name, default)


def is_importing() -> bool:
    """Return whether the calling thread is running the top level of a module. It holds that module's lock meanwhile."""
    references = vars(_bootstrap)["_module_locks"].copy()  # nothing public says so
    locks = [reference() for reference in references.values()]
    return any(lock is not None and lock.owner == get_ident() for lock in locks)
