"""Computes a lock's name from the arguments of the function that the lock decorates."""

import inspect
from collections.abc import Callable
from functools import partial
from inspect import Parameter
from typing import Any, Generic, TypeVar

from ..errors import BadRequest

N = TypeVar("N")

_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class NameFunction(Generic[N]):
    """Calls `compute` with the arguments that its parameters name, with defaults filled in.

    Matching by position would silently lock the wrong thing if the two functions list their parameters differently.
    Only a function without named parameters, such as `lambda *args: args`, receives all arguments.
    """

    def __init__(self, compute: Callable[..., N], function: Callable[..., object]) -> None:
        self._compute = compute
        self._function_name = getattr(function, "__qualname__", "the function")
        self._signature = _get_signature(function)
        parameters = _get_signature(compute).parameters.values()
        self._wanted = [each for each in parameters if each.kind not in _VARIADIC]
        self._takes_all = bool(parameters) and not self._wanted
        available = self._signature.parameters
        if all(each.kind is not Parameter.VAR_KEYWORD for each in available.values()):
            for each in self._wanted:
                if each.name not in available and each.default is each.empty:
                    raise self._missing_error(each.name)

    def __call__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> N:
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError:  # another decorator supplies some of the arguments, or the call is about to fail anyway
            values = kwargs
        else:
            bound.apply_defaults()
            args, kwargs = bound.args, bound.kwargs
            values = bound.arguments | kwargs
        if self._takes_all:
            return self._compute(*args, **kwargs)
        positional, keywords = [], {}
        for each in self._wanted:
            if each.name not in values and (each.default is each.empty or each.name in self._signature.parameters):
                raise self._missing_error(each.name)
            value = values.get(each.name, each.default)
            if each.kind is Parameter.KEYWORD_ONLY:
                keywords[each.name] = value
            else:
                positional.append(value)
        return self._compute(*positional, **keywords)

    def _missing_error(self, name: str) -> BadRequest:
        return BadRequest(
            f"the name function needs the argument {name!r}, which {self._function_name}"
            f"({', '.join(self._signature.parameters)}) did not get; its parameters are matched by name"
        )


def _get_signature(function: Callable[..., object]) -> inspect.Signature:
    inner = inspect.unwrap(function, stop=lambda each: isinstance(each, partial) or inspect.ismethod(each))
    if isinstance(inner, partial):  # Django's `method_decorator` makes one claim the signature of the unbound method
        inner = partial(inner.func, *inner.args, **inner.keywords)
    try:
        return inspect.signature(inner)
    except (TypeError, ValueError):  # many builtins have no signature
        return inspect.signature(lambda *args, **kwargs: (args, kwargs))
