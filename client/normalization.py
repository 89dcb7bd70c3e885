"""Normalizes instances of `str`, `int` and `bytes` subclasses, such as enums, to the underlying built-in type.

A subclass can override formatting, comparison and hashing: `f"{Job.REPORT}"` is "Job.REPORT" even though the value is
"report". Without normalization, two programs could take different locks for the same name.
"""

from dataclasses import is_dataclass
from typing import Any, Final

from ..core.wire.access import Right
from ..core.wire.resources import Mode

_BASE_TYPES: Final = frozenset({str, int, bytes, bool, type(None), Mode, Right})
_WIRE_PACKAGE: Final = Mode.__module__.rpartition(".")[0]


def normalize[T](value: T) -> T:
    """Normalize a value, recursing into tuples and wire messages. Other types are left for validation to reject."""
    cls = type(value)
    converted: Any = value
    if cls in _BASE_TYPES:
        return value
    # call the base class directly, to get the stored value regardless of any overrides
    if isinstance(value, str):
        converted = str.__str__(value)
    elif isinstance(value, int):
        converted = int.__int__(value)
    elif isinstance(value, bytes):
        converted = bytes.__bytes__(value)
    elif isinstance(value, tuple):
        converted = tuple([normalize(item) for item in value])
    elif is_dataclass(cls) and cls.__module__.startswith(_WIRE_PACKAGE):
        converted = cls(*[normalize(getattr(value, name)) for name in converted.__match_args__])
    result: T = converted
    return result
