"""Random instances of every wire class, generated from field annotations, and builders for raw CBOR."""

import dataclasses
import functools
import importlib
import pkgutil
import types
import typing
from random import Random
from typing import Annotated, Any

import lessor.core
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.wire import codec
from lessor.core.wire.codec import INT_MAX, MaxBytes, MaxItems

for module in pkgutil.walk_packages(lessor.core.__path__, "lessor.core."):
    importlib.import_module(module.name)

CLASSES: dict[int, type] = {
    code: cls for code, (cls, _) in sorted(codec._by_code.items()) if cls.__module__.startswith("lessor.core.")
}
"""Every wire class in `lessor.core`, by code."""

EDGE_VALUES = (0, 1, 2, 23, 24, 255, 256, 65_535, 65_536, 2**31, 2**32 - 1, 2**32, 2**53 + 1, INT_MAX - 1, INT_MAX)
LETTERS = "ab/ é€😀"


@dataclasses.dataclass(frozen=True, slots=True)
class Shape:
    """The valid values of a field: its type, its item type, and its size limit in bytes or items."""

    kind: Any  # int, bool, str, bytes, Ballot, tuple, or the possible classes
    bound: int = 0
    item: Any = None


@functools.cache
def shape(hint: Any) -> Shape:
    """Read an annotation independently of the encoder under test."""
    bound = None
    if typing.get_origin(hint) is Annotated:
        hint, marker = typing.get_args(hint)
        assert isinstance(marker, MaxBytes if hint in (str, bytes) else MaxItems)
        bound = marker.count
    if hint in (int, bool, Ballot):
        return Shape(hint)
    if hint is str:
        return Shape(str, limits.NAME_BYTES_MAX if bound is None else bound)
    if hint is bytes:
        return Shape(bytes, limits.PACKET_BYTES_MAX if bound is None else bound)
    if typing.get_origin(hint) is tuple:
        item, rest = typing.get_args(hint)
        assert rest is Ellipsis
        return Shape(tuple, limits.PACKET_MESSAGES_MAX if bound is None else bound, item)
    if isinstance(hint, types.UnionType):
        return Shape(typing.get_args(hint))
    return Shape((hint,))


@functools.cache
def shapes(cls: type) -> dict[str, Shape]:
    """Return the fields of a wire class with their shapes."""
    hints = typing.get_type_hints(cls, include_extras=True)
    return {field.name: shape(hints[field.name]) for field in dataclasses.fields(cls)}


def random_value(rng: Random, spec: Shape) -> Any:
    """Return a valid value of a field, usually a small one."""
    if spec.kind is int:
        return rng.choice(EDGE_VALUES) if rng.random() < 0.5 else rng.getrandbits(rng.randrange(1, 64))
    if spec.kind is bool:
        return rng.random() < 0.5
    if spec.kind is Ballot:
        return Ballot(random_value(rng, Shape(int)) % (limits.BALLOT_COUNTER_MAX + 1), random_value(rng, Shape(int)))
    if spec.kind is str:
        text = "".join(rng.choices(LETTERS, k=rng.choice((0, 1, 5, 23, 24, 300))))
        return text.encode()[: spec.bound].decode(errors="ignore")
    if spec.kind is bytes:
        return rng.randbytes(min(rng.choice((0, 1, 23, 24, 255, 256, 3000)), spec.bound))
    if spec.kind is tuple:
        inner = shape(spec.item)
        return tuple(random_value(rng, inner) for _ in range(min(rng.choice((0, 0, 1, 2, 5)), spec.bound)))
    return random_instance(rng, rng.choice(spec.kind))


def random_instance(rng: Random, cls: type) -> Any:
    """Return a valid instance of a wire class."""
    return cls(**{name: random_value(rng, spec) for name, spec in shapes(cls).items()})


def max_value(spec: Shape) -> Any:
    """Return the largest permitted value of a field with a size limit, in encoded form."""
    if spec.kind is str:
        return "x" * spec.bound
    if spec.kind is bytes:
        return b"x" * spec.bound
    assert spec.kind is tuple
    inner = shape(spec.item)
    item = random_value(Random(0), inner)
    encoded = list(item) if isinstance(inner.kind, type) and inner.kind is tuple else item
    return [codec.to_list(encoded) if dataclasses.is_dataclass(encoded) else encoded] * spec.bound


def fits(value: Any, spec: Shape) -> bool:
    """Return whether an encoded value is valid for a field, judged by the annotation instead of the decoder."""
    if spec.kind is int:
        return type(value) is int and 0 <= value <= INT_MAX
    if spec.kind is bool:
        return type(value) is bool
    if spec.kind is str:
        return type(value) is str and len(value.encode()) <= spec.bound
    if spec.kind is bytes:
        return type(value) is bytes and len(value) <= spec.bound
    if type(value) is not list:
        return False
    if spec.kind is Ballot:
        numbers = len(value) == 2 and all(fits(item, Shape(int)) for item in value)
        return numbers and value[0] <= limits.BALLOT_COUNTER_MAX
    if spec.kind is tuple:
        return len(value) <= spec.bound and all(fits(item, shape(spec.item)) for item in value)
    cls = CLASSES.get(value[0]) if value and type(value[0]) is int else None
    if cls is None or cls not in spec.kind or len(value) != len(shapes(cls)) + 1:
        return False
    return all(fits(item, inner) for item, inner in zip(value[1:], shapes(cls).values(), strict=True))


# --- raw CBOR --------------------------------------------------------------------------------------------------------


def head(major: int, argument: int) -> bytes:
    """Return the head of a data item: its major type and its argument (a value, a length or a tag)."""
    if argument < 24:
        return bytes([major << 5 | argument])
    for extra, size in ((24, 1), (25, 2), (26, 4), (27, 8)):
        if argument < 1 << 8 * size:
            return bytes([major << 5 | extra]) + argument.to_bytes(size, "big")
    raise ValueError(argument)


def number(value: int) -> bytes:
    return head(0, value)


def octets(data: bytes) -> bytes:
    return head(2, len(data)) + data


def text(value: str) -> bytes:
    return head(3, len(value.encode())) + value.encode()


def array(*items: bytes) -> bytes:
    return head(4, len(items)) + b"".join(items)


def mapping(*items: bytes) -> bytes:
    return head(5, len(items) // 2) + b"".join(items)


def tag(tag_number: int, item: bytes) -> bytes:
    return head(6, tag_number) + item


def bignum(value: int) -> bytes:
    return tag(2, octets(value.to_bytes((value.bit_length() + 7) // 8, "big")))


FALSE, TRUE, NULL, UNDEFINED = b"\xf4", b"\xf5", b"\xf6", b"\xf7"
NAN, INFINITY, ONE_FLOAT = b"\xf9\x7e\x00", b"\xf9\x7c\x00", b"\xf9\x3c\x00"
"""Simple values and half-precision floats."""
