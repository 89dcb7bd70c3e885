"""Gives a function a name, its origin, that is the same in every process."""

import inspect
import sys
from functools import partial
from pathlib import PurePath
from typing import Any, Final

from ....core import limits

_MAIN_MODULES: Final = ("__main__", "__mp_main__")


def get_origin(function: Any) -> str:
    """Return `module:name` for a callable, or `file.py:name` if it is defined in a script."""
    while isinstance(function, partial) and not hasattr(function, "__qualname__"):
        function = function.func
    module = getattr(function, "__module__", None) or ""
    if module in _MAIN_MODULES:
        variables = getattr(inspect.unwrap(function), "__globals__", None)  # a callable object has none
        module = _identify_main(variables or getattr(sys.modules.get(module), "__dict__", {}))
    name = getattr(function, "__qualname__", type(function).__qualname__)
    origin = f"{module}:{name}".replace("\n", " ")
    return origin.encode(errors="replace")[-limits.RESULT_ORIGIN_BYTES_MAX :].decode(errors="ignore")


def _identify_main(variables: dict[str, Any]) -> str:
    """Name a main module by its globals. Leave out a script's directory, which often changes with each deploy."""
    name: str = getattr(variables.get("__spec__"), "name", "__main__")  # the argument of `python -m`
    return name if name not in _MAIN_MODULES else PurePath(variables.get("__file__") or "__main__").name


def may_be_same_function(origin: str, other: str) -> bool:
    return other in (origin, _as_script(origin)) or _as_script(other) == origin


def _as_script(origin: str) -> str:
    """Return the origin that a function has when its file is run as a script, which does not know its package."""
    module, _, name = origin.rpartition(":")
    return f"{module.rpartition('.')[2]}.py:{name}"
