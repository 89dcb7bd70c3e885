"""Tells apart the `with` statements that use one object, so that each one ends what it has begun.

The end of a `with` may run in another thread or task than its beginning, as in a dependency of FastAPI that yields.
Python loads `__exit__` anew for each `with`, always before it calls `__enter__`. So does `contextlib.ExitStack`.
Therefore what was loaded belongs to this `with` alone.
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
Kind: TypeAlias = type[BaseException] | None
Error: TypeAlias = BaseException | None
Trace: TypeAlias = TracebackType | None


class With:
    """One `with`. `by_hand`: somebody has called `__enter__` alone, so that nothing tells which `__exit__` ends it."""

    __slots__ = ("__weakref__", "begun", "by_hand", "code")

    def __init__(self, code: CodeType | None = None) -> None:
        """Begin nothing yet; `code` is what has loaded `__exit__`."""
        self.code = code
        self.by_hand = True
        self.begun: Any = None


class Place:
    """Where a function has called `__enter__`. It does not keep the function's variables alive."""

    __slots__ = ("_at", "_code", "_frame")

    def __init__(self, frame: FrameType | None) -> None:
        """Remember the place that a function has reached now."""
        self._frame = id(frame)
        self._code = frame and frame.f_code
        self._at = frame and frame.f_lasti

    def is_around(self) -> bool:
        """Return whether the function has gone on from there, and now waits for the caller."""
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - documented, in spite of its name
        while frame is not None:
            if id(frame) == self._frame and frame.f_code is self._code and frame.f_lasti != self._at:
                return True
            frame = frame.f_back
        return False


class _Loaded(threading.local):
    last: "weakref.ref[With] | None" = None


_loaded = _Loaded()


def entering() -> tuple[With, Place]:
    """Return the `with` that runs the calling `__enter__`, and where it is."""
    frame = sys._getframe(1).f_back  # noqa: SLF001
    found = None if _loaded.last is None else _loaded.last()
    _loaded.last = None
    if found is None or frame is None or found.code is not frame.f_code:
        return With(), Place(frame)
    found.by_hand = False
    return found, Place(frame)


def for_each_with(method: Callable[[S, Kind, Error, Trace, With], R]) -> Callable[[S, Kind, Error, Trace], R]:
    """Let an `__exit__` know the `with` that it ends, as its last argument `this`."""
    return cast(Callable[[S, Kind, Error, Trace], R], _Exit(method))


class _Exit:
    def __init__(self, method: Callable[..., object]) -> None:
        self.__doc__ = method.__doc__
        self._method = method

    def __get__(self, found: object, kind: type | None = None) -> Callable[..., object]:
        this = With(sys._getframe(1).f_code)  # noqa: SLF001
        _loaded.last = weakref.ref(this)
        leave = partial(self._method, this=this)
        return leave if found is None else MethodType(leave, found)
