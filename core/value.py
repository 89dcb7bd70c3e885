"""Decorators for immutable dataclasses.

`@value` leaves immutability to the type checker. Enforcing it at run time with `frozen=True` makes `__init__` five
times slower, and every node creates about twenty values per command.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields, make_dataclass
from functools import partial
from typing import Any, Final, TypeVar, dataclass_transform

T = TypeVar("T")

_DATACLASS_OPTIONS: Final = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "unsafe_hash"}


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value(cls: type[T]) -> type[T]:
    """Turn a class into a slotted dataclass that is compared and hashed by its fields."""
    return _with_lazy_methods(cls, frozen=False)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen(cls: type[T]) -> type[T]:
    """Like `value`, but also enforce immutability at run time. For objects that are handed to users."""
    return _with_lazy_methods(cls, frozen=True)


def _with_lazy_methods(cls: type[T], *, frozen: bool) -> type[T]:
    """Generate each dataclass method on first use. Generating them eagerly would double the CLI's startup time."""
    cls.__doc__ = cls.__doc__ or cls.__name__  # otherwise `dataclass` derives one from the signature, which is slow
    slotted = dataclass(slots=True, frozen=frozen, init=False, repr=False, eq=False)(cls)
    for name in _DATACLASS_OPTIONS:
        if name not in vars(slotted):
            generate = partial(_generate, slotted, name, frozen=frozen)
            setattr(slotted, name, _LazyInit(generate) if name == "__init__" else _stub(generate))
    return slotted


class _LazyInit:
    """A descriptor rather than a stub, so that `inspect.signature` sees the real parameters."""

    def __init__(self, generate: Callable[[], Any]) -> None:
        self._generate = generate

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self._generate().__get__(instance, owner)


def _stub(generate: Callable[[], Any]) -> Callable[..., Any]:
    """Return a plain function that generates the real method when it is first called.

    If `__eq__` or `__hash__` were a descriptor, Python would swallow its exceptions, including `KeyboardInterrupt`.
    """

    def method(*arguments: Any) -> Any:
        return generate()(*arguments)

    return method


def _generate(cls: type, name: str, *, frozen: bool) -> Any:
    field_specs: Any = [
        (spec.name, spec.type, field(default=spec.default, compare=spec.compare, repr=spec.repr))
        for spec in fields(cls)
    ]
    options: Any = {option: method == name for method, option in _DATACLASS_OPTIONS.items()}
    namespace = {key: vars(cls)[key] for key in ("__doc__", "__post_init__") if key in vars(cls)}
    method = vars(make_dataclass(cls.__name__, field_specs, namespace=namespace, frozen=frozen, **options))[name]
    setattr(cls, name, method)
    return method
