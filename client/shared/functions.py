"""Validates callbacks and decorated functions.

Calling a coroutine function or a generator function does not run its body, so passing one by mistake would otherwise
fail silently.
"""

import functools
import inspect
import re
import sys
import warnings
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncContextDecorator, ContextDecorator
from typing import TYPE_CHECKING, Final, TypeVar

from ...core.text import format_name
from ..errors import BadRequest

if TYPE_CHECKING:
    from .name_function import NameFunction

T = TypeVar("T")

_PLACEHOLDER: Final = r"\{(\w+)(?:[.\[!:][^{}]*)?\}"
"""A field of a format string, such as `{url}` or `{user.id}`. The group is the variable."""


def check_callback(callback: Callable[..., object], *, allow_async: bool, arguments: int = 1) -> None:
    """Raise BadRequest for a callback that cannot run. `allow_async` is True if the client can run coroutines."""
    if _is_generator_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a generator, so its body would never run; remove the yield"
        )
    if not _accepts_arguments(callback, arguments):
        raise BadRequest(f"the callback {_get_name(callback)} must take {arguments} argument{'s' * (arguments > 1)}")
    if not allow_async and _is_coroutine_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a coroutine function, which the blocking client cannot run; "
            "pass a plain function, or use lessor.aio"
        )


def prepare_decorator(
    function: Callable[..., object],
    name: Callable[..., T] | Sequence[tuple[str, ...]],
    *,
    allow_async: bool,
    skips_repeats: bool = False,
) -> "NameFunction[T] | None":
    """Check a function that is being decorated. Return what computes each call's name, or None if the name is fixed.

    `name` is the user's name function, or the paths of a fixed name. Call this directly from the decorator, so that
    warnings point at the user's line. The result is pickled with the wrapper, so earlier releases must know its class.
    """
    check_decorated(function, allow_async=allow_async, stacklevel=4)
    if callable(name):
        from .name_function import NameFunction  # noqa: PLC0415 - it loads a parser, which few locks need

        return NameFunction(name, function)
    warn_about_placeholders(function, name, stacklevel=4)
    if skips_repeats:
        warn_about_fixed_name(function, name[0], stacklevel=4)
    return None


def check_decorated(function: Callable[..., object], *, allow_async: bool, stacklevel: int = 3) -> None:
    """Raise BadRequest at decoration time if this client cannot run the function while holding a lease.

    The body of a generator function, or of a coroutine function on the blocking client, would run only after the lease
    is released. A plain function gives the asyncio client nothing to await.
    """
    _check_decorator_order(function, stacklevel + 1)
    if inspect.isclass(function) or not callable(function):
        raise BadRequest(
            f"only a function can be decorated, got {function!r:.80}; is the lock name missing from the decorator?"
        )
    name = _get_name(function)
    if _is_generator_function(function):
        statement = "async with" if allow_async else "with"
        raise BadRequest(f"{name} is not a plain function; in a generator, use `{statement} client.lock(...)`")
    if allow_async:
        # a plain wrapper around a coroutine function still returns a coroutine
        if not _is_coroutine_function(inspect.unwrap(function, stop=_is_coroutine_function)):
            raise BadRequest(
                f"{name} is not a coroutine function; for plain functions use the same call without `.aio`, "
                "or a client from lessor.connect"
            )
    elif _is_coroutine_function(function):
        raise BadRequest(
            f"{name} is not a plain function; for coroutine functions use lessor.aio, or for a job, "
            "lessor.recipes.aio.singleton"
        )


def _check_decorator_order(function: object, stacklevel: int) -> None:
    """Report a decorator that must be the outer one. If some calls work despite the wrong order, only warn."""
    from .registries import find_registry  # noqa: PLC0415 - a `with` block does not need this module

    if isinstance(function, classmethod):
        raise BadRequest(f"put lessor's decorator below @classmethod on {_get_name(function)}")
    if isinstance(function, staticmethod):
        advice = f"@staticmethod on {_get_name(function)}; above it, calls through an instance get an extra argument"
    elif isinstance(function, getattr(sys.modules.get("celery.app.task"), "Task", ())):
        advice = f"Celery's task decorator on {function!r}; above it, workers run the task without the lock"
    elif isinstance(function, getattr(sys.modules.get("huey.api"), "TaskWrapper", ())):
        advice = "Huey's task decorator; above it, consumers run the task without the lock"
    elif registry := find_registry(function):
        advice = f"the `@{registry}` decorator on {_get_name(function)}; above it, lessor is bypassed"
    else:
        return
    warnings.warn(f"put lessor's decorator below {advice}", RuntimeWarning, stacklevel=stacklevel)


def warn_about_placeholders(
    function: Callable[..., object], paths: Iterable[tuple[str, ...]], *, stacklevel: int = 3
) -> None:
    """Warn if a decorator's name has a parameter of the function in braces, which nothing fills in.

    Other braces are left alone: names that come from Redis have them as hash tags.
    """
    for path in paths:
        if not (fields := re.findall(_PLACEHOLDER, "/".join(path))):
            continue
        if parameters := [each.name for each in _list_parameters(function) if each.name in fields]:
            parts = ", ".join([f"f{part!r}" if re.search(_PLACEHOLDER, part) else repr(part) for part in path])
            warnings.warn(
                f"the braces in {format_name(path)} are not filled in, so all calls of {_get_name(function)} share one "
                "lock; give lessor.lock, once, rate_limit, singleton or locked_transaction a function as the name: "
                f"lambda {', '.join(parameters)}: {parts if len(path) == 1 else f'({parts})'}",
                RuntimeWarning,
                stacklevel=stacklevel,
            )


def warn_about_fixed_name(function: Callable[..., object], path: tuple[str, ...], *, stacklevel: int = 3) -> None:
    """Warn if a decorator that skips repeated calls has a fixed name, although the function has named parameters."""
    named = [each for each in _list_parameters(function) if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    if parameters := ", ".join([each.name for each in named if each.name not in ("self", "cls")]):
        warnings.warn(
            f"the name {format_name(path)} ignores the arguments of {_get_name(function)}, so one call causes those "
            f"with other arguments to be skipped; use a name such as `lambda {parameters}: "
            f"({', '.join(map(repr, path))}, {parameters})`, or `lambda: {format_name(path)}` if that is intended",
            RuntimeWarning,
            stacklevel=stacklevel,
        )


def ensure_finished(function: Callable[..., object], result: T) -> T:
    """Return a decorated function's result, or raise BadRequest if it is deferred work such as a coroutine.

    This catches the functions that `check_decorated` missed because another decorator wrapped them.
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


def _list_parameters(function: Callable[..., object]) -> list[inspect.Parameter]:
    try:
        return list(inspect.signature(function).parameters.values())
    except (TypeError, ValueError):  # many builtins have no signature
        return []


def _accepts_arguments(function: Callable[..., object], arg_count: int) -> bool:
    try:
        signature = inspect.signature(function, follow_wrapped=False)  # a decorator may supply arguments
    except (TypeError, ValueError):  # many builtins have no signature
        return True
    try:
        signature.bind(*[None] * arg_count)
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
