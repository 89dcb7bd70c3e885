"""Determines which arguments a decorator's wrapper passes on unchanged. Its signature does not tell."""

import ast
import inspect
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache, partial
from types import CodeType, FunctionType, MethodType
from typing import Final

_TRANSPARENT_MODULES: Final = (
    "lessor.",
    "contextlib.",  # includes Django's `atomic`
    "functools.",
    "django.contrib.auth.decorators.",
    "django.views.decorators.",
    "opentelemetry.util.",
    "tenacity.",
)
"""Their decorators are known to pass on all arguments. Django's `method_decorator` is absent: it applies any other."""

_DICT_READERS: Final = ("copy", "get", "items", "keys", "values")


class Forwarding(Enum):
    UNKNOWN = auto()
    POSITIONAL = auto()  # the wrapper may add or remove keyword arguments
    ALL = auto()


def get_forwarding(wrapper: object) -> Forwarding:
    """Return what certainly reaches `wrapper.__wrapped__`, judging by the wrapper's origin or source code."""
    if isinstance(wrapper, partial):
        return get_forwarding(wrapper.func)
    if type(wrapper) is MethodType:
        return get_forwarding(wrapper.__func__)
    function = wrapper if type(wrapper) is FunctionType else None  # a proxy would fool `isinstance`
    module = function.__globals__.get("__name__") if function else type(wrapper).__module__  # `wraps` leaves these
    if isinstance(wrapper, staticmethod) or f"{module}.".startswith(_TRANSPARENT_MODULES):
        return Forwarding.ALL
    if function is not None:
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the cell is empty
                if cell.cell_contents is getattr(function, "__wrapped__", None):
                    return _analyze(function.__code__, name)
    return Forwarding.UNKNOWN


@lru_cache(maxsize=256)  # Django's `method_decorator` decorates anew for each call
def _analyze(code: CodeType, callee: str) -> Forwarding:
    try:
        definition = _parse(code)
    except Exception:  # noqa: BLE001 - the source may be missing, or replaced with anything
        return Forwarding.UNKNOWN
    if definition is None:
        return Forwarding.UNKNOWN
    parameters = definition.args
    positional = [each.arg for each in parameters.posonlyargs + parameters.args]
    positional += [f"*{parameters.vararg.arg}"] if parameters.vararg else []
    kwargs = parameters.kwarg.arg if parameters.kwarg else None
    nodes = [node for statement in definition.body for node in ast.walk(statement)]
    rebound = {node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load)}
    rebound |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    calls = [node for node in _find_uses(nodes, callee) if not isinstance(node, ast.Attribute)]
    if not calls or any(name.lstrip("*") in rebound for name in positional):
        return Forwarding.UNKNOWN
    same_keywords = not (parameters.defaults or parameters.kwonlyargs or kwargs in rebound)
    for call in calls:
        if not isinstance(call, ast.Call) or list(map(ast.unparse, [call.func, *call.args])) != [callee, *positional]:
            return Forwarding.UNKNOWN
        same_keywords &= list(map(ast.unparse, call.keywords)) == ([f"**{kwargs}"] if kwargs else [])
    same_keywords &= all(map(_only_reads, _find_uses(nodes, kwargs)))
    return Forwarding.ALL if same_keywords else Forwarding.POSITIONAL


def _parse(code: CodeType) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
    # A closure is always indented, and dedenting fails on multi-line strings.
    match ast.parse(f"if True:\n{inspect.getsource(code)}").body:
        case [ast.If(body=[ast.FunctionDef() | ast.AsyncFunctionDef() as node])] if node.name == code.co_name:
            return node
    return None


def _find_uses(nodes: list[ast.AST], name: str | None) -> list[ast.AST]:
    """Return the nodes that directly contain the variable."""
    return [
        node for node in nodes for each in ast.iter_child_nodes(node) if isinstance(each, ast.Name) and each.id == name
    ]


def _only_reads(use: ast.AST) -> bool:
    match use:
        case ast.keyword(arg=None) | ast.Subscript(ctx=ast.Load()) | ast.Compare() | ast.FormattedValue():
            return True
        case _:
            return isinstance(use, ast.Attribute) and use.attr in _DICT_READERS
