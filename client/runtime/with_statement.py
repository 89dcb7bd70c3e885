"""The client's inspection of stack frames, kept in one place so that it is easy to check for each new Python version.

Most of it pairs each `__exit__` call with its `__enter__` when several `with` statements use the same object.
The thread or task cannot serve as the key, because a block may be entered in one and exited in another, as in a FastAPI
dependency that yields. However, Python looks up `__exit__` afresh for every `with` statement, always before it calls
`__enter__`, and so does `contextlib.ExitStack`. The object returned by that lookup therefore identifies the statement.

See decision 16 for what this module assumes about the interpreter.
"""

import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from inspect import CO_NESTED
from types import CodeType, FrameType, MethodType
from typing import Any, Final

type CallSite = tuple[int, CodeType, int]
"""A frame's ID, code and instruction offset. Unlike the frame, it does not keep the function's locals alive."""

EXIT_STACKS: Final = (ExitStack.enter_context.__code__, AsyncExitStack.enter_async_context.__code__)
"""The callers of `__enter__` that pass for a `with` statement, although they may exit at any later time."""

_LOOKUP_HELPERS: Final = frozenset({"_lookup_special", "_descriptor_get"})
"""The functions through which `ExitStack` looks up `__exit__`."""


class _ExitLookups(threading.local):
    last: "weakref.ref[WithStatement] | None" = None


_exit_lookups = _ExitLookups()

_lent_stacks: dict[int, list[FrameType]] = {}
"""By the ID of a task's outermost frame, the frames of the suspended caller that it works for. See `CallerStack`."""


class WithStatement:
    """One execution of a `with` statement. Only the bound `__exit__` keeps it alive.

    Attributes:
        manual: True if `__enter__` was called directly, so that the matching `__exit__` is unknown.
        entry: whatever `__enter__` stored for `__exit__` to clean up.
    """

    __slots__ = ("__weakref__", "_code", "entry", "manual")

    def __init__(self, code: CodeType | None = None) -> None:
        self._code = code  # the code that looked up `__exit__`
        self.manual = True
        self.entry: Any = None

    @classmethod
    def begin(cls) -> WithStatement:
        """Return a new statement for the function that is looking up `__exit__`. Call this from `__get__`."""
        frame = sys._getframe(2)  # documented despite the underscore
        while frame.f_code.co_name in _LOOKUP_HELPERS and frame.f_back is not None:
            frame = frame.f_back
        statement = cls(frame.f_code)
        _exit_lookups.last = weakref.ref(statement)
        return statement

    @classmethod
    def current(cls) -> tuple["WithStatement", CallSite]:
        """Return the statement that is being entered, and its call site. Call this from `__enter__`."""
        enter_frame = sys._getframe(1)
        frame = enter_frame.f_back or enter_frame  # there is no caller if `__enter__` is a thread's target
        statement = None if _exit_lookups.last is None else _exit_lookups.last()
        _exit_lookups.last = None
        if statement is not None and statement._code is frame.f_code:
            statement.manual = False
        else:
            statement = cls()
        return statement, (id(frame), frame.f_code, frame.f_lasti)

    @staticmethod
    def is_on_stack(call_site: CallSite) -> bool:
        """Return whether the function at `call_site` has moved past it and is on the current call stack."""
        frame_id, code, instruction = call_site
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            if id(frame) == frame_id and frame.f_code is code and frame.f_lasti != instruction:
                return True
            frame = frame.f_back
        return bool(_lent_stacks) and True in [
            id(lent) == frame_id and lent.f_code is code and lent.f_lasti != instruction for lent in _list_lent_frames()
        ]

    @staticmethod
    def may_be_on_stack(code_id: int, instruction: int) -> bool:
        """Return whether `is_on_stack` can be true of any call site with this code and instruction."""
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            if id(frame.f_code) == code_id and frame.f_lasti != instruction:
                return True
            frame = frame.f_back
        return bool(_lent_stacks) and True in [
            id(lent.f_code) == code_id and lent.f_lasti != instruction for lent in _list_lent_frames()
        ]


class CallerStack:
    """The stack of the function that creates this object, for another task to continue while that function waits.

    Inside a `with` block on this object, the blocks around that function count as being on the stack.
    """

    def __init__(self) -> None:
        self._frames = _list_lent_frames()
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            self._frames.append(frame)
            frame = frame.f_back

    def __enter__(self) -> None:
        self._borrower = id(sys._getframe(1))
        _lent_stacks[self._borrower] = self._frames

    def __exit__(self, *_: object) -> None:
        del _lent_stacks[self._borrower]
        self._frames = []  # they refer to this object


def _list_lent_frames() -> list[FrameType]:
    """Return the frames that the current task's callers have lent to it."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if (frames := _lent_stacks.get(id(frame))) is not None:
            return list(frames)
        frame = frame.f_back
    return []


class Caller:
    """The caller of the function that creates this object, for a lock that no `with` statement delimits.

    Unlike a `CallSite`, it keeps the frame alive, so a later call of the same function is never mistaken for it.
    """

    def __init__(self) -> None:
        self._frame = sys._getframe(1).f_back

    def is_on_stack(self) -> bool:
        frame = self._frame
        return frame is not None and WithStatement.is_on_stack((id(frame), frame.f_code, -1))


class ExitDescriptor:
    """An `__exit__` that calls its owner's `_exit_statement` with the statement as an extra argument.

    The result of the lookup adds no Python frame, in which a signal handler could raise before the cleanup starts.
    """

    def __get__(self, instance: object, owner: Any) -> Callable[..., object]:
        bound_exit = partial(owner._exit_statement, statement=WithStatement.begin())
        return bound_exit if instance is None else MethodType(bound_exit, instance)


def read_defining_locals(code: CodeType) -> dict[str, Any]:
    """Return the variables of the nearest caller that defines a nested function with this code, if there is one."""
    frame = sys._getframe(1) if code.co_flags & CO_NESTED else None
    while frame is not None and not any(constant is code for constant in frame.f_code.co_consts):
        frame = frame.f_back
    return {} if frame is None else dict(frame.f_locals)


def count_frames_in(packages: tuple[str, ...]) -> int:
    """Count the consecutive callers from these packages. Use this to locate a warning, never to decide anything."""
    frame: FrameType | None = sys._getframe(1)  # documented despite its name
    count = 0
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in packages:
        frame, count = frame.f_back, count + 1
    return count
