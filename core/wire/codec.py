"""CBOR encoding and decoding of wire values.

Encoding is deterministic. Decoding arbitrary bytes either returns a valid value or raises `Malformed`.

A dataclass decorated with `@wire(code)` is encoded as a CBOR array of its code followed by its fields, which is half
the size of a map with named keys. Decoding validates every field against its annotation, so no handler ever sees a
value of the wrong type, sign or size (P11).

Formats evolve only by appending fields. The decoder fills in defaults for missing trailing fields. The encoder omits
trailing fields added in later releases while they have their default values, so an older release can decode a value as
long as the new fields are unused. `core/wire/versions.py` defines when they may be used.
"""

import dataclasses
import enum
import types
import typing
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import cbor2

from .. import limits
from ..ballot import Ballot
from ..errors import Malformed
from ..value import value

Packer = Callable[[Any], Any]
Unpacker = Callable[[Any], Any]

_by_code: dict[int, tuple[type, Unpacker]] = {}
_trusted_by_code: dict[int, Unpacker] = {}
_by_type: dict[type, Packer] = {}
_code_of: dict[type, int] = {}

INT_MAX: Final = 2**63 - 1  # the largest SQLite integer; all our numbers are counts, IDs or milliseconds


# Tags are rejected: lessor sends none, and some (shared references, bignums) let a small packet decode to a huge value.
_TAGS: Final = (0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 52, 54, 100, 256, 258, 260, 261, 1004, 43000, 55799)


def _reject_tag(*_: Any) -> Any:
    raise Malformed("unexpected CBOR tag")


DECODER_OPTIONS: Final[dict[str, Any]] = {
    "max_depth": limits.CBOR_DEPTH_MAX,
    "allow_indefinite": False,
    "strict_hashable_types": True,  # list keys could be crafted to cause hash collisions
    "tag_hook": _reject_tag,
    "semantic_decoders": dict.fromkeys(_TAGS, _reject_tag),
}
"""The options that must be used whenever untrusted bytes are decoded."""

_INLINE_MAX: Final = 64
"""A recurring tuple with no more items than this is cheap to convert, and is encoded like any other."""

_RECURRING_CACHED: Final = 16
"""How many longer ones are remembered. Few large pools are busy at once, and each can take a megabyte."""

_NULL: Final = b"\xf6"
_LIST_OPTIONS: Final = DECODER_OPTIONS | {"max_depth": limits.CBOR_DEPTH_MAX + 1}


@value
class MaxBytes:
    """The maximum size of a `str` (in UTF-8) or `bytes` field: `Annotated[str, MaxBytes(255)]`."""

    count: int


@value
class MaxItems:
    """The maximum length of a tuple field: `Annotated[tuple[int, ...], MaxItems(10)]`.

    With `recurs`, many messages carry the same tuple. A long one is then embedded as a byte string of CBOR, so that a
    process converts it only once.
    """

    count: int
    recurs: bool = False


class _Same:
    """A cache key that matches only this very tuple, because hashing its items would cost too much."""

    def __init__(self, items: tuple[Any, ...]) -> None:
        self.items = items

    def __hash__(self) -> int:
        return len(self.items)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.items is self.items


def cache_recurring[T](function: Callable[..., T]) -> Callable[..., T]:
    """Cache a pure function whose first argument is the value of a field that `recurs`."""
    cached = lru_cache(_RECURRING_CACHED)(lambda key, *others: function(key.items, *others))
    return lambda items, *rest: cached(_Same(items), *rest) if len(items) > _INLINE_MAX else function(items, *rest)


def wire[T](code: int, *, added: int = 0) -> Callable[[type[T]], type[T]]:
    """Register a dataclass under the code that identifies it in messages and files. Released codes are never reused.

    `added` is the number of trailing fields added since the class was first released. Each must have a default.
    """

    def register(cls: type[T]) -> type[T]:
        if code in _by_code:
            raise TypeError(f"code {code} is taken by {_by_code[code][0].__name__}")

        # Compile on first use, so that CLI commands, which need few classes, start faster.
        def pack(value: Any) -> Any:
            _by_type[cls] = compiled = _compile_pack(cls, code, added)
            return compiled(value)

        def unpack(items: Any) -> Any:
            compiled = _compile_unpack(cls, trusted=False)
            _by_code[code] = (cls, compiled)
            return compiled(items)

        def unpack_trusted(items: Any) -> Any:
            _trusted_by_code[code] = compiled = _compile_unpack(cls, trusted=True)
            return compiled(items)

        _by_type[cls] = pack
        _by_code[code] = (cls, unpack)
        _trusted_by_code[code] = unpack_trusted
        _code_of[cls] = code
        return cls

    return register


# Every message is encoded and decoded several times on every node. Generating a function per class, as `dataclass` and
# `namedtuple` do, is three times as fast as looping over the fields.


_GLOBALS: Final[dict[str, Any]] = {
    "_new": object.__new__,
    "_new_tuple": tuple.__new__,
    "_by_code": _by_code,
    "_trusted_by_code": _trusted_by_code,
    "Ballot": Ballot,
    "Malformed": Malformed,
}
"""The globals available to the expressions of a `_FieldCodec`."""


def _inspect(cls: type) -> tuple[dict[str, _FieldCodec], dict[str, Any]]:
    """Return the codecs and the defaults of a class's fields, by name."""
    fields = dataclasses.fields(cls)
    defaults = {field.name: field.default for field in fields if field.default is not dataclasses.MISSING}
    return {field.name: _field_codec(field.type) for field in fields}, defaults


def _compile_pack(cls: type, code: int, added: int) -> Packer:
    fields, defaults = _inspect(cls)
    if added > len(defaults):
        raise TypeError(f"fields added to {cls.__name__} must have defaults")
    names: dict[str, Any] = {"_by_type": _by_type, "_embed": _embed}
    items = [str(code), *[_fill(codec.pack, f"_value.{name}") for name, codec in fields.items()]]
    lines = ["def pack(_value):"]
    for name in reversed(list(fields)[len(fields) - added :]):  # longest encoding first
        names[f"_default_{name}"] = defaults[name]
        lines.append(f"    if _value.{name} != _default_{name}: return [{', '.join(items)}]")
        items.pop()
    return _compile("pack", [*lines, f"    return [{', '.join(items)}]"], names)


def _compile_unpack(cls: type, *, trusted: bool) -> Unpacker:
    """Compile a function that builds a `cls` from a decoded list, validating the fields unless they are `trusted`."""
    fields, defaults = _inspect(cls)
    count = len(fields)

    def reject_length(items: list[Any]) -> None:
        expected = f"{count - len(defaults)} to {count}" if defaults else str(count)
        raise Malformed(f"wrong number of fields: expected {expected}, got {len(items) - 1}")

    names = _GLOBALS | {"_cls": cls, "_tails": _default_tails(fields, defaults), "_reject_length": reject_length}
    body = [f"if len(_items) != {count + 1}: _items = _items + (_tails.get(len(_items)) or _reject_length(_items))"]
    body += [f"_, {', '.join(fields)} = _items", "_value = _new(_cls)"]
    for name, codec in fields.items():
        names[f"_unpack_{name}"] = codec.unpack
        unpacked = _fill(codec.trusted, name) if trusted else codec.checked_expression(name, f"_unpack_{name}")
        body.append(f"_value.{name} = {unpacked}")
    lines = ["def unpack(_items):", "    try:", *[f"        {line}" for line in body]]
    lines += [f"    except Malformed as _error: raise Malformed(f'{cls.__name__}: {{_error}}') from None"]
    return _compile("unpack", [*lines, "    return _value"], names)


def _default_tails(fields: dict[str, _FieldCodec], defaults: dict[str, Any]) -> dict[int, list[Any]]:
    """Map each valid length of a list with omitted fields to the packed defaults that must be appended."""
    plain = {name: int(value) if isinstance(value, enum.IntEnum) else value for name, value in defaults.items()}
    packed = ", ".join(_fill(fields[name].pack, f"_plain[{name!r}]") for name in defaults)
    tail = _compile("tail", [f"def tail(_plain): return [{packed}]"], {"_by_type": _by_type})(plain)
    return {1 + len(fields) - len(tail) + present: tail[present:] for present in range(len(tail))}


def _compile(name: str, lines: list[str], names: dict[str, Any]) -> Callable[[Any], Any]:
    exec("\n".join(lines), names)  # noqa: S102 - the source contains only our own class and field names
    compiled: Callable[[Any], Any] = names[name]
    return compiled


def to_list(value: Any) -> list[Any]:
    """Convert a wire value to a plain list, ready for CBOR."""
    items: list[Any] = _by_type[type(value)](value)
    return items


def from_list(items: Any) -> Any:
    """Convert a decoded list to a wire value, or raise `Malformed`."""
    if type(items) is not list or not items:
        raise Malformed("a message must be a list that starts with its code")
    code = items[0]
    entry = _by_code.get(code) if type(code) is int else None
    if entry is None:
        raise Malformed("unknown message code")
    return entry[1](items)


dumps: Final[Callable[[Any], bytes]] = cbor2.dumps
"""Encodes plain lists, numbers, strings and bytes as CBOR. The output is identical on every node."""


def loads(data: bytes, options: dict[str, Any] = DECODER_OPTIONS) -> Any:
    """Decode CBOR bytes to a plain value.

    Raises:
        Malformed: the bytes do not start with a CBOR value that is within the limits.
        MemoryError: the decoder ran out of memory, which does not mean that the bytes are invalid.
    """
    try:
        return cbor2.loads(data, **options)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - hostile input can make the decoder raise anything (P11)
        raise Malformed(f"not CBOR: {type(error).__name__}: {str(error)[:80]}") from None
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt | SystemExit):
            raise
        raise MemoryError(f"while decoding CBOR: {error}") from None  # a panic in the Rust decoder


def encode(value: Any) -> bytes:
    """Encode one wire value."""
    return dumps(_by_type[type(value)](value))


def decode(data: bytes) -> Any:
    """Decode one wire value, or raise `Malformed`."""
    return from_list(loads(data))


def decode_trusted(encoded: Sequence[bytes]) -> list[Any]:
    """Decode values that a node validated before encoding them, skipping the type and size checks.

    Raises:
        Malformed: a value has an unknown code or number of fields, or is not a wire value at all.
    """
    # Decoder calls are slow, so decode everything as one array. The null sentinel detects trailing bytes in a value.
    joined = b"".join((b"\x9a", (len(encoded) + 1).to_bytes(4), *encoded, _NULL))
    *values, last = loads(joined, _LIST_OPTIONS)
    if last is not None:
        raise Malformed("trailing bytes after message")
    try:
        return [_trusted_by_code[items[0]](items) for items in values]
    except LookupError, TypeError:
        raise Malformed("unknown message code") from None


@value
class _FieldCodec:
    """How to pack and unpack one field. The strings are Python expressions in which `{0}` stands for the field.

    `fast_check` accepts most valid values, and `fast_result` converts those. All other values go through `unpack`,
    which validates fully and reports what is wrong. `trusted` converts a value that needs no validation.
    """

    unpack: Unpacker
    fast_check: str = "False"
    fast_result: str = "{0}"
    pack: str = "{0}"
    trusted: str = "{0}"
    is_tuple: bool = False

    def checked_expression(self, name: str, unpack: str) -> str:
        """Return an expression that validates and unpacks the variable `name`, falling back to calling `unpack`."""
        empty = f"() if {name} == [] else " if self.is_tuple else ""  # most optional fields are empty
        return f"{empty}{_fill(self.fast_result, name)} if {_fill(self.fast_check, name)} else {unpack}({name})"


def _fill(expression: str, field: str) -> str:
    return expression.replace("{0}", field)


def _int_check(name: str, maximum: int = INT_MAX) -> str:
    return f"type({name}) is int and 0 <= {name} <= {maximum}"


def _field_codec(hint: Any) -> _FieldCodec:
    limit: MaxBytes | MaxItems | None = None
    if typing.get_origin(hint) is typing.Annotated:
        hint, limit = typing.get_args(hint)[:2]
    if hint is int:
        return _FieldCodec(_unpack_int, _int_check("{0}"))
    if hint is bool:
        return _FieldCodec(_unpack_bool, "type({0}) is bool")
    if hint is str:
        count = limit.count if isinstance(limit, MaxBytes) else limits.NAME_BYTES_MAX
        return _FieldCodec(_unpack_str(count), f"type({{0}}) is str and len({{0}}) <= {count} and {{0}}.isascii()")
    if hint is bytes:
        count = limit.count if isinstance(limit, MaxBytes) else limits.PACKET_BYTES_MAX
        return _FieldCodec(_unpack_bytes(count), f"type({{0}}) is bytes and len({{0}}) <= {count}")
    if hint is Ballot:
        numbers = f"{_int_check('{0}[0]', limits.BALLOT_COUNTER_MAX)} and {_int_check('{0}[1]')}"
        ballot = "_new_tuple(Ballot, {0})"
        return _FieldCodec(
            _unpack_ballot, "type({0}) is list and len({0}) == 2 and " + numbers, ballot, "[*{0}]", ballot
        )
    if typing.get_origin(hint) is tuple:
        count = limit.count if isinstance(limit, MaxItems) else limits.PACKET_MESSAGES_MAX
        codec = _tuple_codec(_field_codec(typing.get_args(hint)[0]), count)
        return _recurring_codec(codec) if isinstance(limit, MaxItems) and limit.recurs else codec
    if isinstance(hint, types.UnionType) or typing.get_origin(hint) is typing.Union:
        return _union_codec(typing.get_args(hint))
    if hint in _code_of:
        return _union_codec((hint,))
    raise TypeError(f"no encoding for {hint}")


def _unpack_int(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= INT_MAX:
        raise Malformed(f"expected a whole number from 0 to {INT_MAX}")
    return value


def _unpack_bool(value: Any) -> bool:
    if type(value) is not bool:
        raise Malformed("expected true or false")
    return value


def _unpack_str(count: int) -> Unpacker:
    def unpack(value: Any) -> str:
        if type(value) is not str:
            raise Malformed("expected a string")
        if len(value) > count or (not value.isascii() and len(value.encode("utf-8", "surrogatepass")) > count):
            raise Malformed(f"string exceeds {count} bytes")
        return value

    return unpack


def _unpack_bytes(count: int) -> Unpacker:
    def unpack(value: Any) -> bytes:
        if type(value) is not bytes:
            raise Malformed("expected bytes")
        if len(value) > count:
            raise Malformed(f"byte string exceeds {count} bytes")
        return value

    return unpack


def _unpack_ballot(value: Any) -> Ballot:
    if type(value) is not list or len(value) != 2:
        raise Malformed("expected a ballot")
    if _unpack_int(value[0]) > limits.BALLOT_COUNTER_MAX:
        raise Malformed("ballot counter out of range")
    _unpack_int(value[1])
    return tuple.__new__(Ballot, value)


def _tuple_codec(item: _FieldCodec, count: int) -> _FieldCodec:
    """Build a tuple codec. The one-item case is inlined, since it is typical of a claim's resources and paths."""
    compiled: list[Unpacker] = []

    def unpack(value: Any) -> Any:
        if type(value) is not list:
            raise Malformed("expected a list")
        if len(value) > count:
            raise Malformed(f"list exceeds {count} items")
        if not compiled:
            expression = item.checked_expression("item", "_unpack")
            line = f"def unpack_items(items): return tuple([{expression} for item in items])"
            compiled.append(_compile("unpack_items", [line], _GLOBALS | {"_unpack": item.unpack}))
        return compiled[0](value)

    def map_items(expression: str) -> str:
        if expression == "{0}":
            return "{0}"
        single, mapped = _fill(expression, "{0}[0]"), _fill(expression, "_item")
        return f"[] if not {{0}} else [{single}] if len({{0}}) == 1 else [{mapped} for _item in {{0}}]"

    fast_check = "type({0}) is list and len({0}) == 1 and " + _fill(item.fast_check, "{0}[0]")
    fast_result = f"({_fill(item.fast_result, '{0}[0]')},)"
    pack = "[*{0}]" if item.pack == "{0}" else f"({map_items(item.pack)})"
    return _FieldCodec(unpack, fast_check, fast_result, pack, f"tuple({map_items(item.trusted)})", is_tuple=True)


@cache_recurring
def _embed(items: tuple[Any, ...]) -> bytes:
    return dumps(list(map(to_list, items)))


def _recurring_codec(inline: _FieldCodec) -> _FieldCodec:
    unpack_embedded = lru_cache(_RECURRING_CACHED)(lambda data: inline.unpack(loads(data)))
    return _FieldCodec(
        lambda value: unpack_embedded(value) if type(value) is bytes else inline.unpack(value),
        pack=f"(_embed({{0}}) if len({{0}}) > {_INLINE_MAX} else {inline.pack})",
        trusted=f"(_unpack_{{0}}({{0}}) if type({{0}}) is bytes else {inline.trusted})",
    )


def _union_codec(classes: tuple[Any, ...]) -> _FieldCodec:
    def unpack(value: Any) -> Any:
        raise Malformed(f"{type(from_list(value)).__name__} is not allowed here")

    codes = ", ".join(str(_code_of[cls]) for cls in classes)
    fast_check = "type({0}) is list and {0} and type({0}[0]) is int and {0}[0] in {" + codes + ",}"
    return _FieldCodec(
        unpack, fast_check, "_by_code[{0}[0]][1]({0})", "_by_type[type({0})]({0})", "_trusted_by_code[{0}[0]]({0})"
    )
