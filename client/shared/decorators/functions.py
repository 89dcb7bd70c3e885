"""Validates callbacks and decorated functions.

Calling a coroutine function or a generator function does not run its body, so passing one by mistake would otherwise
fail silently.
"""

import functools
import inspect
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncContextDecorator, ContextDecorator
from typing import Final

from ....core.text import format_name
from ....platforms.modules import get_loaded
from ....platforms.signatures import read_signature
from ...errors import BadRequest
from ...warnings import warn_caller
from ..callbacks import import_traceback_modules
lazy from .name_function import NameFunction
lazy from .registries import find_registry

_PLACEHOLDER: Final = r"\{(\w+)(?:[.\[!:][^{}]*)?\}"
"""A field of a format string, such as `{url}` or `{user.id}`. The group is the variable."""

_DJANGO_PROBE: Final = ("django.utils.decorators", "_update_method_wrapper.<locals>.dummy")
"""The plain function on which `method_decorator` tries a decorator, even for a coroutine method. It is never called,
and the real method is checked at each call."""

_VIEW_ADVICE: Final = "(in a Django view, `get` or `post` instead of `dispatch`)"
_COROUTINE_ADVICE: Final = (
    f"await it inside the function, or decorate its `async def` with the asyncio API {_VIEW_ADVICE}"
)


def check_callback(callback: Callable[..., object], *, allow_async: bool, arguments: int = 1) -> None:
    """Raise BadRequest for a callback that cannot run. `allow_async` is True if the client can run coroutines."""
    if is_generator_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a generator, so its body would never run; remove the yield"
        )
    if not accepts_arguments(callback, arguments):
        raise BadRequest(f"the callback {_get_name(callback)} must take {arguments} argument{'s' * (arguments > 1)}")
    if not allow_async and is_coroutine_function(callback):
        raise BadRequest(
            f"the callback {_get_name(callback)} is a coroutine function, which the blocking client cannot run; "
            "pass a plain function, or use lessor.aio"
        )
    import_traceback_modules()


def prepare_decorator[T](
    function: Callable[..., object],
    name: Callable[..., T] | Sequence[tuple[str, ...]],
    *,
    allow_async: bool,
    skips_repeats: bool = False,
    holds_lease: bool = True,
    is_job: bool = False,
) -> NameFunction[T] | None:
    """Check a function that is being decorated. Return what computes each call's name, or None if the name is fixed.

    `name` is the user's name function, or the paths of a fixed name. The result is pickled with the wrapper.
    """
    if skips_repeats and is_generator_function(function):
        raise BadRequest(
            f"{_get_name(function)} is not a plain function, so its body would run after it has been recorded as run; "
            "decorate a function that consumes it before returning. In a pytest fixture, return the result instead of "
            "yielding it, and pass replay=True to once; such a fixture cannot have a teardown"
        )
    check_decorated(function, allow_async=allow_async, holds_lease=holds_lease)
    if callable(name):
        return NameFunction(name, function)
    check_placeholders(function, name)
    if skips_repeats:
        _check_fixed_name(function, name[0], is_job=is_job)
    return None


def check_decorated(function: Callable[..., object], *, allow_async: bool, holds_lease: bool = True) -> None:
    """Raise BadRequest at decoration time if this client cannot run the function while holding a lease.

    The body of a generator function, or of a coroutine function on the blocking client, would run only after the lease
    is released. A plain function gives the asyncio client nothing to await. Without `holds_lease`, only the start of
    the work matters, so a generator is fine.
    """
    _check_decorator_order(function)
    if inspect.isclass(function):
        raise BadRequest(
            f"only a function can be decorated, got {function!r:.80}; decorate the method that does the work"
        )
    if not callable(function):
        raise BadRequest(
            f"only a function can be decorated, got {function!r:.80}; is the lock name missing from the decorator?"
        )
    name = _get_name(function)
    if (getattr(function, "__module__", None), name) == _DJANGO_PROBE:
        return
    # A plain wrapper around a coroutine function still returns a coroutine. For the blocking client, it may run it.
    inner = inspect.unwrap(function, stop=_defers_body) if allow_async else function
    is_awaited = _may_return_coroutine(inner) if allow_async else is_coroutine_function(inner)
    is_async = is_awaited or _matches(inner, inspect.isasyncgenfunction)
    if holds_lease and is_generator_function(inner):
        block = "async with lessor.aio.lock(...)" if is_async else "with lessor.lock(...)"
        raise BadRequest(
            f"{name} is not a plain function, so its body would run after the lease is released; decorate a function "
            "that consumes it before returning, which a view with a streamed response does not, or for a lock in a "
            f"generator, use `{block}`; FastAPI does not close an abandoned stream, so lock in a dependency there"
        )
    if allow_async and not is_async:
        raise BadRequest(
            f"{name} is not a coroutine function; for plain functions use the same call without `.aio`, "
            "or a client from lessor.connect; if it returns a coroutine, decorate the `async def` that it calls "
            f"{_VIEW_ADVICE}"
        )
    if is_async and not allow_async:
        raise BadRequest(
            f"{name} is not a plain function; for an `async def`, use lessor.aio, which has the same calls"
        )
    if inner is not function and is_generator_function(inner):
        raise BadRequest(f"another decorator hides that {name} is a generator; put lessor's decorator below it")


def _check_decorator_order(function: object) -> None:
    """Raise BadRequest for a decorator that must be the outer one."""
    if isinstance(function, classmethod):
        raise BadRequest(f"put lessor's decorator below @classmethod on {_get_name(function)}")
    if not callable(function) and hasattr(type(function), "__get__"):  # such as a property
        raise BadRequest(f"put lessor's decorator below @{type(function).__name__}")
    if isinstance(function, staticmethod):  # calls through the class are correct, and none runs without the lock
        warn_caller(
            f"put lessor's decorator below @staticmethod on {_get_name(function)}; above it, calls through an instance "
            "get an extra argument"
        )
        return
    if isinstance(function, get_loaded("celery.app.task", "Task", ())):
        advice = f"Celery's task decorator on {function!r}; above it, workers run the task without the lock"
    elif isinstance(function, get_loaded("huey.api", "TaskWrapper", ())):
        advice = "Huey's task decorator; above it, consumers run the task without the lock"
    elif registry := find_registry(function):
        advice = f"the one that registers {_get_name(function)} with `{registry}`; above it, lessor is bypassed"
    else:
        return
    raise BadRequest(
        f"put lessor's decorator below {advice}. To cover only your own calls, decorate a function that makes them"
    )


def check_placeholders(function: Callable[..., object], paths: Iterable[tuple[str, ...]]) -> None:
    """Raise BadRequest if a decorator's name has a parameter of the function in braces, which nothing fills in.

    Other braces are left alone: names that come from Redis have them as hash tags.
    """
    for path in paths:
        if not (fields := re.findall(_PLACEHOLDER, "/".join(path))):
            continue
        if parameters := [each.name for each in _list_parameters(function) if each.name in fields]:
            parts = ", ".join([f"f{part!r}" if re.search(_PLACEHOLDER, part) else repr(part) for part in path])
            raise BadRequest(
                f"the braces in {format_name(path)} are not filled in, so all calls of {_get_name(function)} would "
                "share one name; give lessor.lock, once, rate_limit, singleton or locked_transaction a function as the "
                f"name: lambda {', '.join(parameters)}: {parts if len(path) == 1 else f'({parts})'}"
            )


def _check_fixed_name(function: Callable[..., object], path: tuple[str, ...], *, is_job: bool) -> None:
    """Refuse a fixed name for a function with named parameters, if its decorator skips repeated calls.

    A job only gets a warning, because its arguments are often a scheduler's context, and not what it works on.
    """
    named = [each for each in _list_parameters(function) if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    if parameters := ", ".join([each.name for each in named if each.name not in ("self", "cls")]):
        problem = (
            f"the name {format_name(path)} ignores the arguments of {_get_name(function)}, so one call causes those "
            f"with other arguments to be skipped; use a name such as `lambda {parameters}: "
            f"({', '.join(map(repr, path))}, {parameters})`, or `lambda: {format_name(path)}` if that is intended"
        )
        if not is_job:
            raise BadRequest(problem)
        warn_caller(problem)


def ensure_finished[T](function: Callable[..., object], result: T) -> T:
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
    advice = "consume it inside the function, or take the lock inside that body"
    raise BadRequest(
        f"{_get_name(function)} returned a {type(result).__name__}, whose body would run after the lease is released; "
        f"{_COROUTINE_ADVICE if inspect.iscoroutine(result) else advice}"
    )


def ensure_done[T](function: Callable[..., object], result: T) -> T:
    """Like `ensure_finished`, but stricter. A lock may guard only the start of some work; a mark says it succeeded."""
    if isinstance(result, BaseException):  # as from Celery's `retry(throw=False)`
        raise BadRequest(
            f"a function under once or until_success returned a {type(result).__name__}, so it is not marked as done; "
            "raise it instead"
        )
    if isinstance(result, map | filter) or hasattr(type(result), "add_done_callback"):
        raise BadRequest(
            f"a function under once or until_success returned a {type(result).__name__}, whose work may yet fail, so "
            "it is not marked as done; wait for it or consume it inside the function"
        )
    return ensure_finished(function, result)


def ensure_started[T](function: Callable[..., object], result: T) -> T:
    """Like `ensure_finished`, for a rate limit. A stream is fine, since a permit counts only the start of the work."""
    if inspect.iscoroutine(result):
        result.close()
        raise BadRequest(
            f"{_get_name(function)} returned a coroutine, which could start long after its permit; {_COROUTINE_ADVICE}"
        )
    return result


def _get_name(function: object) -> str:
    return getattr(function, "__qualname__", repr(function))


def _list_parameters(function: Callable[..., object]) -> list[inspect.Parameter]:
    try:
        return list(read_signature(function).parameters.values())
    except TypeError, ValueError:  # many builtins have no signature
        return []


def accepts_arguments(function: Callable[..., object], arg_count: int) -> bool:
    try:
        signature = read_signature(function, follow_wrapped=False)  # a decorator may supply arguments
    except TypeError, ValueError:  # many builtins have no signature
        return True
    try:
        signature.bind(*[None] * arg_count)
    except TypeError:
        return False
    return True


def is_coroutine_function(function: object) -> bool:
    """Return whether this is an `async def`, or is marked as one."""
    return _matches(function, _is_declared_async)


def _is_declared_async(function: object) -> bool:
    if not inspect.iscoroutinefunction(function):
        return False
    flags = getattr(getattr(function, "__code__", None), "co_flags", 0)
    # `wraps` copies a marker even to a wrapper that blocks, so such a wrapper is checked when it is called.
    return bool(flags & inspect.CO_COROUTINE) or not inspect.iscoroutinefunction(getattr(function, "__wrapped__", None))


def _may_return_coroutine(function: object) -> bool:
    return _matches(function, inspect.iscoroutinefunction)


def _defers_body(function: object) -> bool:
    return _may_return_coroutine(function) or is_generator_function(function)


def is_generator_function(function: object) -> bool:
    return _matches(function, inspect.isgeneratorfunction) or _matches(function, inspect.isasyncgenfunction)


def _matches(function: object, predicate: Callable[[object], bool]) -> bool:
    while isinstance(function, functools.partial):
        function = function.func
    return predicate(function) or predicate(type(function).__call__)
