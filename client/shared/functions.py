"""Checks the functions that users pass: calling a coroutine function or a generator does not run its body."""

import functools
import inspect
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from typing import TypeVar

from ..errors import BadRequest

T = TypeVar("T")


def check_callback(callback: Callable[..., object], *, awaited: bool, arguments: int = 1) -> None:
    """Refuse a callback whose body would never run; `awaited`: the client runs coroutines.

    Raises:
        BadRequest: it is a generator, a coroutine function for the blocking client, or does not take these arguments.
    """
    if _is_generator_function(callback):
        raise BadRequest(f"the callback {_name(callback)} is a generator, whose body would never run; remove its yield")
    if not _takes(callback, arguments):
        raise BadRequest(f"the callback {_name(callback)} must take {arguments} argument{'s' * (arguments > 1)}")
    if not awaited and _is_coroutine_function(callback):
        raise BadRequest(
            f"the callback {_name(callback)} is a coroutine function, which the blocking client cannot run; "
            "pass a plain function, or use lessor.aio"
        )


def check_decorated(function: Callable[..., object], *, awaited: bool) -> None:
    """Refuse a function that this client cannot run under a lease, on the line that decorates it.

    Raises:
        BadRequest: the blocking client was given a coroutine function or a generator, whose body would run after the
            lease was released; or the asyncio client was given a plain function, which returns nothing to await.
    """
    if inspect.isclass(function) or not callable(function):
        raise BadRequest(f"only a function can be decorated, got {function!r:.80}")
    name = _name(function)
    if _is_generator_function(function):
        statement = "async with" if awaited else "with"
        raise BadRequest(f"{name} is no plain function; in a generator, use `{statement} client.lock(...)`")
    if awaited:
        # a plain wrapper of a coroutine function returns its coroutine
        if not _is_coroutine_function(inspect.unwrap(function, stop=_is_coroutine_function)):
            raise BadRequest(f"{name} is no coroutine function; for plain functions use a client of lessor.connect")
    elif _is_coroutine_function(function):
        raise BadRequest(f"{name} is no plain function; for coroutine functions use a client of lessor.aio")


def finished(function: Callable[..., object], result: T) -> T:
    """Return the result of a function that ran under a lease, unless its work is still to be done.

    Another decorator may have hidden the kind of the function from `check_decorated`.

    Raises:
        BadRequest: the result is a coroutine, a generator, or a context manager made of one.
    """
    if inspect.iscoroutine(result):
        result.close()  # or Python would also warn that it was never awaited
    elif not (
        inspect.isgenerator(result)
        or inspect.isasyncgen(result)
        or isinstance(result, ContextDecorator | AsyncContextDecorator)
    ):
        return result
    raise BadRequest(
        f"{_name(function)} returned a {type(result).__name__}, whose body would run after the lease is released; "
        "await or consume it inside the function, or take the lock inside that body"
    )


def _name(function: object) -> str:
    return getattr(function, "__qualname__", repr(function))


def _takes(function: Callable[..., object], arguments: int) -> bool:
    try:
        signature = inspect.signature(function, follow_wrapped=False)  # a decorator may supply arguments
    except (TypeError, ValueError):  # many built-in functions have none
        return True
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        return False
    return True


def _is_coroutine_function(function: object) -> bool:
    return _is_kind(function, inspect.iscoroutinefunction)


def _is_generator_function(function: object) -> bool:
    return _is_kind(function, inspect.isgeneratorfunction) or _is_kind(function, inspect.isasyncgenfunction)


def _is_kind(function: object, test: Callable[[object], bool]) -> bool:
    while isinstance(function, functools.partial):
        function = function.func
    return test(function) or test(type(function).__call__)
