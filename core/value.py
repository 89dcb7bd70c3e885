"""Decorators for immutable dataclasses.

`@value` leaves immutability to the type checker. Enforcing it at run time with `frozen=True` makes `__init__` five
times slower, and every node creates about twenty values per command.

A CLI command imports over a hundred of these classes and uses a dozen. `dataclass` therefore runs only when one of the
attributes that it generates is first used. Running it eagerly would double the CLI's startup time.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, dataclass_transform

_OPTIONS: Final = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "unsafe_hash"}
"""The methods that `dataclass` generates only on request, and the option that requests each."""

_ATTRIBUTES: Final = ("__init__", "__dataclass_fields__", "__dataclass_params__")
_METHODS: Final = ("__repr__", "__eq__", "__hash__")
_FROZEN_METHODS: Final = (*_METHODS, "__setattr__", "__delattr__", "__getstate__", "__setstate__")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def value[T](cls: type[T]) -> type[T]:
    """Turn a class into a slotted dataclass that is compared and hashed by its fields. It cannot inherit fields."""
    return _make_lazy_dataclass(cls, frozen=False)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen[T](cls: type[T]) -> type[T]:
    """Like `value`, but also enforce immutability at run time. For objects that are handed to users."""
    return _make_lazy_dataclass(cls, frozen=True)


def _make_lazy_dataclass[T](cls: type[T], *, frozen: bool) -> type[T]:
    annotations = cls.__annotations__
    names = tuple(annotations)
    body = {key: item for key, item in vars(cls).items() if key not in ("__dict__", "__weakref__")}
    body |= {"__qualname__": cls.__qualname__, "__annotations__": annotations}
    body["__doc__"] = cls.__doc__ or cls.__name__  # otherwise `dataclass` derives one from the signature, which is slow

    def generate(name: str) -> Any:
        options: Any = {option: method == name for method, option in _OPTIONS.items()}
        template: Any = dataclass(type(cls.__name__, cls.__bases__, body), frozen=frozen, slots=frozen, **options)
        setattr(lazy, name, vars(template)[name])
        return vars(template)[name]

    namespace = {key: item for key, item in body.items() if key not in annotations}  # defaults would hide the slots
    namespace["__replace__"] = replace  # for `copy.replace`
    for name in _ATTRIBUTES:
        namespace.setdefault(name, _LazyAttribute(partial(generate, name)))
    for name in _FROZEN_METHODS if frozen else _METHODS:
        namespace.setdefault(name, _stub(partial(generate, name)))
    lazy: Any = type(cls.__name__, cls.__bases__, namespace | {"__slots__": names, "__match_args__": names})
    return lazy  # type: ignore[no-any-return]


class _LazyAttribute:
    """A descriptor rather than a stub, so that `inspect.signature` sees the real parameters."""

    def __init__(self, generate: Callable[[], Any]) -> None:
        self._generate = generate

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        attribute = self._generate()
        return attribute.__get__(instance, owner) if callable(attribute) else attribute


def _stub(generate: Callable[[], Any]) -> Callable[..., Any]:
    """Return a plain function that generates the real method when it is first called.

    If a method such as `__eq__` were a descriptor, Python would swallow its exceptions, including `KeyboardInterrupt`.
    """

    def method(*arguments: Any) -> Any:
        return generate()(*arguments)

    return method
