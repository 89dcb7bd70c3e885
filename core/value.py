"""Values: dataclasses that nobody changes.

The type checker keeps that. `frozen=True` would also check it when the program runs, and makes `__init__` five times as
slow: each node creates some twenty values for a command.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields, make_dataclass
from functools import partial
from typing import Any, Final, TypeVar, dataclass_transform

T = TypeVar("T")

_OPTION_OF: Final = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "unsafe_hash"}


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value(cls: type[T]) -> type[T]:
    """Make a class a dataclass with slots that is compared and hashed by its fields."""
    return _with_lazy_methods(cls, frozen=False)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen(cls: type[T]) -> type[T]:
    """The same, and refuse changes when the program runs: for values that users get."""
    return _with_lazy_methods(cls, frozen=True)


def _with_lazy_methods(cls: type[T], *, frozen: bool) -> type[T]:
    """Let `dataclass` generate each method when it is first used. Generating all would double a command's startup."""
    made = dataclass(slots=True, frozen=frozen, init=False, repr=False, eq=False)(cls)
    for name in _OPTION_OF:
        if name not in vars(made):
            generate = partial(_generate, made, name, frozen=frozen)
            setattr(made, name, _LazyInit(generate) if name == "__init__" else _stub(generate))
    return made


class _LazyInit:
    """A descriptor, so that `inspect.signature` finds the real parameters."""

    def __init__(self, generate: Callable[[], Any]) -> None:
        self._generate = generate

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self._generate().__get__(instance, owner)


def _stub(generate: Callable[[], Any]) -> Callable[..., Any]:
    """Return a plain function: Python drops an exception, such as Ctrl-C, from a descriptor for `==` or `hash`."""

    def method(*arguments: Any) -> Any:
        return generate()(*arguments)

    return method


def _generate(cls: type, name: str, *, frozen: bool) -> Any:
    declared: Any = [
        (each.name, each.type, field(default=each.default, compare=each.compare, repr=each.repr))
        for each in fields(cls)
    ]
    options: Any = {option: method == name for method, option in _OPTION_OF.items()}
    namespace = {kept: vars(cls)[kept] for kept in ("__doc__", "__post_init__") if kept in vars(cls)}
    method = vars(make_dataclass(cls.__name__, declared, namespace=namespace, frozen=frozen, **options))[name]
    setattr(cls, name, method)
    return method
