"""Turns arguments of subclasses of `str`, `int` and `bytes`, such as enums, into their plain values.

A subclass may format, compare and hash in its own way: `f"{Job.REPORT}"` is "Job.REPORT", although its value is
"report". Two programs would then take different locks for one name.
"""

from dataclasses import fields, is_dataclass, replace
from typing import Any, Final, TypeVar

from ..core.wire.access import Right
from ..core.wire.resources import Mode

T = TypeVar("T")

_UNCHANGED: Final = frozenset({str, int, bytes, bool, type(None), Mode, Right})
_WIRE: Final = Mode.__module__.rpartition(".")[0]


def plain(value: T) -> T:
    """Return a value, a tuple or a wire message without such subclasses. Anything else is left for validation."""
    kind = type(value)
    converted: Any = value
    if kind in _UNCHANGED:
        return value
    # the methods of the base class, which return the stored value whatever the subclass overrides
    if isinstance(value, str):
        converted = str.__str__(value)
    elif isinstance(value, int):
        converted = int.__int__(value)
    elif isinstance(value, bytes):
        converted = bytes.__bytes__(value)
    elif isinstance(value, tuple):
        converted = tuple([plain(item) for item in value])
    elif is_dataclass(kind) and kind.__module__.startswith(_WIRE):
        converted = replace(converted, **{field.name: plain(getattr(value, field.name)) for field in fields(kind)})
    result: T = converted
    return result
