"""Pairs each `__exit__` call with its `__enter__` when several `with` statements use the same object.

The thread or task cannot serve as the key, because a block may be entered in one and exited in another, as in a FastAPI
dependency that yields. However, Python looks up `__exit__` afresh for every `with` statement, always before it calls
`__enter__`, and so does `contextlib.ExitStack`. The object returned by that lookup therefore identifies the statement.
"""

import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial
from types import CodeType, FrameType, MethodType, TracebackType
from typing import Any, TypeAlias, TypeVar, cast

S = TypeVar("S")
R = TypeVar("R")
ExcType: TypeAlias = type[BaseException] | None
ExcValue: TypeAlias = BaseException | None
ExcTraceback: TypeAlias = TracebackType | None


class WithStatement:
    """One execution of a `with` statement.

    Attributes:
        code: the code object that looked up `__exit__`.
        manual: True if `__enter__` was called directly, so that the matching `__exit__` is unknown.
        entry: whatever `__enter__` stored for `__exit__` to clean up.
    """

    __slots__ = ("__weakref__", "code", "entry", "manual")

    def __init__(self, code: CodeType | None = None) -> None:
        self.code = code
        self.manual = True
        self.entry: Any = None


class CallSite:
    """The point at which a function called `__enter__`. It does not keep the function's locals alive."""

    __slots__ = ("_code", "_frame_id", "_instruction")

    def __init__(self, frame: FrameType | None) -> None:
        self._frame_id = id(frame)
        self._code = frame and frame.f_code
        self._instruction = frame and frame.f_lasti

    def is_on_stack(self) -> bool:
        """Return whether that function has moved past this point and is on the current call stack."""
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - documented despite the underscore
        while frame is not None:
            if id(frame) == self._frame_id and frame.f_code is self._code and frame.f_lasti != self._instruction:
                return True
            frame = frame.f_back
        return False


class _ExitLookups(threading.local):
    last: "weakref.ref[WithStatement] | None" = None


_exit_lookups = _ExitLookups()

_LOOKUP_HELPERS = frozenset({"_lookup_special", "_descriptor_get"})
"""The functions through which `ExitStack` looks up `__exit__` since Python 3.15."""


def current_statement() -> tuple[WithStatement, CallSite]:
    """Return the `with` statement that invoked the calling `__enter__`, and its call site."""
    frame = sys._getframe(1).f_back  # noqa: SLF001
    statement = None if _exit_lookups.last is None else _exit_lookups.last()
    _exit_lookups.last = None
    if statement is None or frame is None or statement.code is not frame.f_code:
        return WithStatement(), CallSite(frame)
    statement.manual = False
    return statement, CallSite(frame)


def statement_aware(
    method: Callable[[S, ExcType, ExcValue, ExcTraceback, WithStatement], R],
) -> Callable[[S, ExcType, ExcValue, ExcTraceback], R]:
    """Wrap an `__exit__` method so that it receives the `with` statement being exited as an extra argument."""
    return cast(Callable[[S, ExcType, ExcValue, ExcTraceback], R], _ExitDescriptor(method))


class _ExitDescriptor:
    def __init__(self, method: Callable[..., object]) -> None:
        self.__doc__ = method.__doc__
        self._method = method

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., object]:
        frame = sys._getframe(1)  # noqa: SLF001
        while frame.f_code.co_name in _LOOKUP_HELPERS and frame.f_back is not None:
            frame = frame.f_back
        statement = WithStatement(frame.f_code)
        _exit_lookups.last = weakref.ref(statement)
        bound_exit = partial(self._method, statement=statement)
        return bound_exit if instance is None else MethodType(bound_exit, instance)
