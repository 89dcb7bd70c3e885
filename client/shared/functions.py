"""Validates callbacks and decorated functions.

Calling a coroutine function or a generator function does not run its body, so passing one by mistake would otherwise
fail silently.
"""

import functools
import inspect
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from typing import TypeVar

from ..errors import BadRequest

T = TypeVar("T")


def check_callback(callback: Callable[..., object], *, awaited: bool, arguments: int = 1) -> None:
    """Reject a callback whose body would never run. `awaited` is True if the client can run coroutines.

    Raises:
        BadRequest: the callback is a generator function, has the wrong signature, or is a coroutine function passed to
            the blocking client.
    """
    if _is_generator_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a generator, whose body would never run; remove its yield"
        )
    if not _accepts_arguments(callback, arguments):
        raise BadRequest(f"the callback {_get_name(callback)} must take {arguments} argument{'s' * (arguments > 1)}")
    if not awaited and _is_coroutine_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a coroutine function, which the blocking client cannot run; "
            "pass a plain function, or use lessor.aio"
        )


def check_decorated(function: Callable[..., object], *, awaited: bool) -> None:
    """Reject, at decoration time, a function that this client cannot run under a lease.

    Raises:
        BadRequest: the function's body would run only after the lease is released (a generator function, or a coroutine
            function on the blocking client), or there would be nothing to await (a plain function on the asyncio
            client).
    """
    if inspect.isclass(function) or not callable(function):
        raise BadRequest(f"only a function can be decorated, got {function!r:.80}")
    name = _get_name(function)
    if _is_generator_function(function):
        statement = "async with" if awaited else "with"
        raise BadRequest(f"{name} is not a plain function; in a generator, use `{statement} client.lock(...)`")
    if awaited:
        # a plain wrapper around a coroutine function still returns a coroutine
        if not _is_coroutine_function(inspect.unwrap(function, stop=_is_coroutine_function)):
            raise BadRequest(f"{name} is not a coroutine function; for plain functions use lessor.connect")
    elif _is_coroutine_function(function):
        raise BadRequest(f"{name} is not a plain function; for coroutine functions use lessor.aio")


def ensure_finished(function: Callable[..., object], result: T) -> T:
    """Return the result of a function that ran under a lease, unless the result is deferred work.

    This catches the functions that `check_decorated` missed because another decorator wrapped them.

    Raises:
        BadRequest: the result is a coroutine, a generator, or a generator-based context manager.
    """
    if inspect.iscoroutine(result):
        result.close()  # avoid an additional "never awaited" warning
    elif not (
        inspect.isgenerator(result)
        or inspect.isasyncgen(result)
        or isinstance(result, ContextDecorator | AsyncContextDecorator)
    ):
        return result
    raise BadRequest(
        f"{_get_name(function)} returned a {type(result).__name__}, whose body would run after the lease is released; "
        "await or consume it inside the function, or take the lock inside that body"
    )


def _get_name(function: object) -> str:
    return getattr(function, "__qualname__", repr(function))


def _accepts_arguments(function: Callable[..., object], arguments: int) -> bool:
    try:
        signature = inspect.signature(function, follow_wrapped=False)  # a decorator may supply arguments
    except (TypeError, ValueError):  # many builtins have no signature
        return True
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        return False
    return True


def _is_coroutine_function(function: object) -> bool:
    return _matches(function, inspect.iscoroutinefunction)


def _is_generator_function(function: object) -> bool:
    return _matches(function, inspect.isgeneratorfunction) or _matches(function, inspect.isasyncgenfunction)


def _matches(function: object, predicate: Callable[[object], bool]) -> bool:
    while isinstance(function, functools.partial):
        function = function.func
    return predicate(function) or predicate(type(function).__call__)
