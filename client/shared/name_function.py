"""Computes a lock's name from the arguments of the function that the lock decorates."""

import inspect
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ..errors import BadRequest

N = TypeVar("N")

_NAMED = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)


class NameFunction(Generic[N]):
    """Calls `compute` with a call's arguments, so that the name does not depend on how the caller passed them.

    If the decorated function has a parameter for each of `compute`'s, those are passed by name. Otherwise `compute`
    receives all arguments. Either way, defaults are filled in.
    """

    def __init__(self, compute: Callable[..., N], function: Callable[..., object]) -> None:
        self._compute = compute
        self._signature = _get_signature(function)
        self._selected: list[str] | None = None
        own = _get_signature(compute)
        if own is None or self._signature is None:
            return
        parameters, available = list(own.parameters.values()), self._signature.parameters
        required = [each.name for each in parameters if each.default is each.empty]
        if all(each.kind in _NAMED for each in parameters) and set(required) <= set(available):
            self._selected = [each.name for each in parameters if each.name in available]
        elif all(each.kind in _NAMED for each in available.values()):
            args, kwargs = _split(self._signature.bind(**dict.fromkeys(available)))
            try:
                own.bind(*args, **kwargs)
            except TypeError:
                name = getattr(function, "__qualname__", "the function")
                raise BadRequest(
                    f"the name function takes ({', '.join(own.parameters)}), but {name} takes "
                    f"({', '.join(available)}); give its parameters the same names"
                ) from None

    def __call__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> N:
        if self._signature is None:
            return self._compute(*args, **kwargs)
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError:  # another decorator supplies some of the arguments, or the call is about to fail anyway
            return self._compute(*args, **kwargs)
        args, kwargs = _split(bound)
        if self._selected is None:
            return self._compute(*args, **kwargs)
        return self._compute(**{name: bound.arguments[name] for name in self._selected})


def _split(bound: inspect.BoundArguments) -> tuple[tuple[Any, ...], dict[str, Any]]:
    bound.apply_defaults()
    return bound.args, bound.kwargs


def _get_signature(function: Callable[..., object]) -> inspect.Signature | None:
    try:
        return inspect.signature(function)
    except (TypeError, ValueError):  # many builtins have no signature
        return None
