"""Reads the parameters of a user's function."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial, partialmethod
from types import CellType, CodeType, FunctionType, MethodType


def read_signature(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but ignore the annotations.

    No format of `annotationlib` is safe for them. Values need names that may not exist yet, forward references run lazy
    imports, and text fails on an f-string. Such an error would pass for a function without a signature.
    """
    bare = _drop_annotations(function, follow_wrapped=follow_wrapped)
    return inspect.signature(bare, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)  # noqa: TID251


def _drop_annotations(function: Callable[..., object], *, follow_wrapped: bool) -> Callable[..., object]:
    """Return a callable with the same parameters. A class keeps its annotations, but is refused as a name anyway."""
    drop = partial(_drop_annotations, follow_wrapped=follow_wrapped)
    if isinstance(function, MethodType):
        return MethodType(drop(function.__func__), function.__self__)
    if hasattr(function, "__signature__") or isinstance(function, type):
        return function
    if follow_wrapped and hasattr(function, "__wrapped__"):
        return drop(
            inspect.unwrap(function, stop=lambda each: hasattr(each, "__signature__") or inspect.ismethod(each))
        )
    if isinstance(function, partial):
        return partial(drop(function.func), *function.args, **function.keywords)
    if isinstance(code := getattr(function, "__code__", None), CodeType):  # a function, or a proxy for one
        defaults, keyword_defaults = getattr(function, "__defaults__", None), getattr(function, "__kwdefaults__", None)
        bare = FunctionType(code, {}, None, defaults, tuple([CellType() for _ in code.co_freevars]), keyword_defaults)
        vars(bare).update(getattr(function, "__dict__", {}))
        if isinstance(method := vars(bare).get("__partialmethod__"), partialmethod):
            vars(bare)["__partialmethod__"] = partialmethod(drop(method.func), *method.args, **method.keywords)
        return bare
    call = inspect.getattr_static(type(function), "__call__", None)
    return MethodType(drop(call), function) if isinstance(call, FunctionType) else function
