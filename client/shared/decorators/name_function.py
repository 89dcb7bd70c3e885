"""Computes a lock's name, or another value, from the arguments of the function that the lock decorates."""

from collections.abc import Callable
from functools import partial
from inspect import BoundArguments, Parameter, Signature
from types import MethodType
from typing import Any, Final

from ....platforms.signatures import read_signature
from ...errors import BadRequest
from ...logs import log
from ...warnings import is_first_warning
from .forwarding import Forwarding, get_forwarding

_VARIADIC: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)


class NameFunction[N]:
    """Calls `compute` with the arguments that its parameters name, with defaults filled in.

    Matching by position would silently lock the wrong thing if the two functions list their parameters differently.
    Only a function without named parameters, such as `lambda *args: args`, receives all arguments.

    Another decorator between the lock and the function may supply or consume arguments, which shifts the positional
    ones and overrides defaults. A call is refused if that could affect the name.
    """

    def __init__(self, compute: Callable[..., N], function: Callable[..., object], *, role: str = "name") -> None:
        self._role = role
        self._compute = compute
        self._function_name = getattr(function, "__qualname__", "the function")
        layers = _get_layers(function)
        *self._wrappers, self._signature = map(_get_signature, layers)
        self._keeps_positions = all(get_forwarding(each) is Forwarding.POSITIONAL for each in layers[:-1])
        parameters = _get_signature(_get_layers(compute)[-1]).parameters.values()
        self._wanted = [each for each in parameters if each.kind not in _VARIADIC]
        self._takes_all = bool(parameters) and not self._wanted
        order = _positional_names(self._signature)
        self._same_order = all(names == order[: len(names)] for names in map(_positional_names, self._wrappers))
        available = self._signature.parameters
        self._anonymous = all(each.kind in _VARIADIC for each in available.values())  # a wrapper without `wraps`
        if all(each.kind is not Parameter.VAR_KEYWORD for each in available.values()):
            for each in self._wanted:
                if each.name not in available and each.default is each.empty:
                    raise self._missing_error(each.name)
        # Django's `method_decorator` first tries a decorator on a function that it never calls.
        if getattr(function, "__module__", None) != "django.utils.decorators":
            self._warn_if_positional_calls_fail()

    def _warn_if_positional_calls_fail(self) -> None:
        """Use the log, because a program that always passes keywords works, and may turn warnings into errors."""
        parameters = self._signature.parameters
        is_wrapper = self._anonymous and Parameter.VAR_POSITIONAL in [each.kind for each in parameters.values()]
        if not (self._wrappers or is_wrapper):
            return
        required = [each for each in parameters.values() if each.default is each.empty]
        args = (None,) * (is_wrapper or len([each for each in required if each.kind in _POSITIONAL]))
        kwargs = dict.fromkeys([each.name for each in required if each.kind is Parameter.KEYWORD_ONLY])
        known = kwargs | self._match(args, kwargs)
        needed = [each.name for each in self._wanted if is_wrapper or each.name in parameters]
        for name in [name for name in needed if name not in known][:1]:
            if is_first_warning("positional_call", self._function_name, name):  # Django decorates anew for each call
                log.warning(
                    "%s may supply or shift arguments, so a call can raise BadRequest; %s", *self._explain(name)
                )

    def __call__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> N:
        if self._takes_all:
            if bound := _bind(self._signature, args, kwargs):
                bound.apply_defaults()
                args, kwargs = bound.args, bound.kwargs
            return self._compute(*args, **kwargs)
        values = kwargs | self._match(args, kwargs)
        positional, keywords = [], {}
        for each in self._wanted:
            if each.name not in values:
                declared = each.name in self._signature.parameters
                if (declared and self._wrappers) or (args and self._anonymous):
                    problem, advice = self._explain(each.name)
                    raise BadRequest(f"{problem} may supply or shift arguments; {advice}")
                if declared or each.default is each.empty:
                    raise self._missing_error(each.name)
            value = values.get(each.name, each.default)
            if each.kind is Parameter.KEYWORD_ONLY:
                keywords[each.name] = value
            else:
                positional.append(value)
        return self._compute(*positional, **keywords)

    def _match(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments whose parameters are certain, by name."""
        bound = _bind(self._signature, args, kwargs)
        if not self._wrappers:
            if bound is None:  # the call is about to fail anyway
                return {}
            bound.apply_defaults()
            return bound.arguments
        if self._keeps_positions:
            return dict(zip(_positional_names(self._signature), args, strict=False))
        has_spare = bool(args) and _bind(self._signature, args[1:], kwargs) is not None  # for a wrapper to consume
        has_room = _bind(self._signature, (None, *args), kwargs) is not None  # for an argument that a wrapper inserts
        if bound and self._same_order and not has_room and not has_spare:
            return bound.arguments
        return dict(zip(_positional_names(self._wrappers[0]), args, strict=False))

    def _missing_error(self, name: str) -> BadRequest:
        return BadRequest(
            f"the {self._role} function needs the argument {name!r}, which {self._function_name}"
            f"({', '.join(self._signature.parameters)}) did not get; its parameters are matched by name"
        )

    def _explain(self, name: str) -> tuple[str, str]:
        return (
            f"the {self._role} function needs the argument {name!r}, but another decorator of {self._function_name}",
            f"pass {name}= by keyword, or put the lock's decorator directly above the function",
        )


def _bind(signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> BoundArguments | None:
    try:
        return signature.bind(*args, **kwargs)
    except TypeError:
        return None


def _positional_names(signature: Signature) -> list[str]:
    return [each.name for each in signature.parameters.values() if each.kind in _POSITIONAL]


def _get_layers(function: Callable[..., object]) -> list[Callable[..., object]]:
    """Return the wrappers that may change a call's arguments, outermost first, followed by the function itself."""
    if isinstance(function, partial):  # Django's `method_decorator` makes one claim to wrap the unbound method
        return [partial(each, *function.args, **function.keywords) for each in _get_layers(function.func)]
    if isinstance(function, MethodType):
        return [MethodType(each, function.__self__) for each in _get_layers(function.__func__)]
    if (wrapped := getattr(function, "__wrapped__", None)) is None:
        call = type(function).__call__
        return _get_layers(MethodType(call, function)) if hasattr(call, "__wrapped__") else [function]
    if get_forwarding(function) is Forwarding.ALL:
        return _get_layers(wrapped)
    # A `__signature__` may have been copied from the wrapped function, so it says nothing about the wrapper.
    return [_take_anything if hasattr(function, "__signature__") else function, *_get_layers(wrapped)]


def _get_signature(function: Callable[..., object]) -> Signature:
    try:
        return read_signature(function, follow_wrapped=False)
    except TypeError, ValueError:  # many builtins have no signature
        return read_signature(_take_anything)


def _take_anything(*args: object, **kwargs: object) -> None:
    """Stand in for a function whose signature is unknown."""
