"""Encodes values of the core as CBOR, and decodes them.

The same value always gives the same bytes. Any bytes decode to a value or raise `Malformed`.

A dataclass decorated with `@wire(code)` is encoded as a CBOR array of its code and its fields in order, which takes
half the bytes of named keys. Decoding checks each field against its annotation, so no handler ever gets a value of a
wrong type, sign or size (P11).

Formats grow only at the end. A decoder gives missing trailing fields their defaults. An encoder leaves out trailing
fields of later releases while they have their defaults, so an older release can read the value as long as the new
fields are not used. `core/wire/versions.py` says from when on they may be.
"""

import dataclasses
import enum
import types
import typing
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

import cbor2

from .. import limits
from ..ballot import Ballot
from ..errors import Malformed

T = TypeVar("T")
Packer = Callable[[Any], Any]
Unpacker = Callable[[Any], Any]

_by_code: dict[int, tuple[type, Unpacker]] = {}
_trusted_by_code: dict[int, Unpacker] = {}
_by_type: dict[type, Packer] = {}
_code_of: dict[type, int] = {}

INT_MAX: Final = 2**63 - 1  # the largest integer in an SQLite column; all our numbers are counts, ids or milliseconds


# Tags are refused: lessor sends none, and with some of them a small packet could decode to a huge value (shared
# references, big numbers).
_TAGS: Final = (0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 52, 54, 100, 256, 258, 260, 261, 1004, 43000, 55799)


def _refuse_tag(*_: Any) -> Any:
    raise Malformed("a CBOR tag")


DECODER_OPTIONS: Final[dict[str, Any]] = {
    "max_depth": limits.CBOR_DEPTH_MAX,
    "allow_indefinite": False,
    "strict_hashable_types": True,  # lists as map keys could be made to have colliding hashes
    "tag_hook": _refuse_tag,
    "semantic_decoders": dict.fromkeys(_TAGS, _refuse_tag),
}
"""The limits of every decoder of bytes from outside."""

_NULL: Final = b"\xf6"
_LIST_OPTIONS: Final = DECODER_OPTIONS | {"max_depth": limits.CBOR_DEPTH_MAX + 1}


@dataclasses.dataclass(frozen=True, slots=True)
class MaxBytes:
    """The largest size of a `str` (in UTF-8) or `bytes` field: `Annotated[str, MaxBytes(255)]`."""

    count: int


@dataclasses.dataclass(frozen=True, slots=True)
class MaxItems:
    """The largest number of items of a tuple field: `Annotated[tuple[int, ...], MaxItems(10)]`."""

    count: int


def wire(code: int, *, added: int = 0) -> Callable[[type[T]], type[T]]:
    """Register a dataclass under its code in messages and files. A released code never gets another meaning.

    `added`: how many of the last fields are newer than the first release of this class. Each needs a default.
    """

    def register(cls: type[T]) -> type[T]:
        if code in _by_code:
            raise TypeError(f"code {code} is taken by {_by_code[code][0].__name__}")

        declared = dataclasses.fields(cls)  # type: ignore[arg-type]
        defaults = {field.name: field.default for field in declared if field.default is not dataclasses.MISSING}
        if any(field.name not in defaults for field in declared[len(declared) - added :]):
            raise TypeError(f"a field that was added to {cls.__name__} has no default")

        # compiled on first use, so that command-line tools, which need few of them, start faster
        def forms() -> dict[str, _Form]:
            return {field.name: _field(field.type) for field in declared}

        def pack(value: Any) -> Any:
            _by_type[cls] = compiled = _compile_pack(code, forms(), defaults, added)
            return compiled(value)

        def unpack(items: Any) -> Any:
            compiled = _compile_unpack(cls, forms(), defaults, trusted=False)
            _by_code[code] = (cls, compiled)
            return compiled(items)

        def unpack_trusted(items: Any) -> Any:
            _trusted_by_code[code] = compiled = _compile_unpack(cls, forms(), defaults, trusted=True)
            return compiled(items)

        _by_type[cls] = pack
        _by_code[code] = (cls, unpack)
        _trusted_by_code[code] = unpack_trusted
        _code_of[cls] = code
        return cls

    return register


# Every message is encoded and decoded several times on every node. A function generated for each class, as `dataclass`
# and `namedtuple` do it, takes a third of the time of a loop over the fields.


_NAMES: Final[dict[str, Any]] = {
    "_new": object.__new__,
    "_new_tuple": tuple.__new__,
    "_by_code": _by_code,
    "_trusted_by_code": _trusted_by_code,
    "Ballot": Ballot,
    "Malformed": Malformed,
}
"""What the expressions of a `_Form` may refer to."""


def _compile_pack(code: int, fields: dict[str, "_Form"], defaults: dict[str, Any], added: int) -> Packer:
    names: dict[str, Any] = {"_by_type": _by_type}
    items = [str(code), *[_of(form.pack, f"_value.{name}") for name, form in fields.items()]]
    lines = ["def pack(_value):"]
    for name in reversed(list(fields)[len(fields) - added :]):  # from the longest form to the shortest
        names[f"_default_{name}"] = defaults[name]
        lines.append(f"    if _value.{name} != _default_{name}: return [{', '.join(items)}]")
        items.pop()
    return _compile("pack", [*lines, f"    return [{', '.join(items)}]"], names)


def _compile_unpack(cls: type, fields: dict[str, "_Form"], defaults: dict[str, Any], *, trusted: bool) -> Unpacker:
    """Return a function that makes the value of a decoded list, and checks its fields unless they are `trusted`."""
    count = len(fields)

    def refuse(items: list[Any]) -> None:
        expected = f"{count - len(defaults)} to {count}" if defaults else str(count)
        raise Malformed(f"{cls.__name__} must have {expected} fields, got {len(items) - 1}")

    names = _NAMES | {"_cls": cls, "_tails": _tails(fields, defaults), "_refuse": refuse}
    body = [f"if len(_items) != {count + 1}: _items = _items + (_tails.get(len(_items)) or _refuse(_items))"]
    body += [f"_, {', '.join(fields)} = _items", "_value = _new(_cls)"]
    for name, form in fields.items():
        names[f"_unpack_{name}"] = form.unpack
        unpacked = _of(form.trusted, name) if trusted else form.checked(name, f"_unpack_{name}")
        body.append(f"_value.{name} = {unpacked}")
    lines = ["def unpack(_items):", "    try:", *[f"        {line}" for line in body]]
    lines += [f"    except Malformed as _error: raise Malformed(f'{cls.__name__}: {{_error}}') from None"]
    return _compile("unpack", [*lines, "    return _value"], names)


def _tails(fields: dict[str, "_Form"], defaults: dict[str, Any]) -> dict[int, list[Any]]:
    """Return the packed defaults that complete a list, by its length."""
    plain = {name: int(value) if isinstance(value, enum.IntEnum) else value for name, value in defaults.items()}
    packed = ", ".join(_of(fields[name].pack, f"_plain[{name!r}]") for name in defaults)
    tail = _compile("tail", [f"def tail(_plain): return [{packed}]"], {"_by_type": _by_type})(plain)
    return {1 + len(fields) - len(tail) + given: tail[given:] for given in range(len(tail))}


def _compile(name: str, lines: list[str], names: dict[str, Any]) -> Callable[[Any], Any]:
    exec("\n".join(lines), names)  # noqa: S102 - the text is made of the names of our own classes and fields
    compiled: Callable[[Any], Any] = names[name]
    return compiled


def to_list(value: Any) -> list[Any]:
    """Return a wire value as a plain list, ready for CBOR."""
    items: list[Any] = _by_type[type(value)](value)
    return items


def from_list(items: Any) -> Any:
    """Return the wire value of a decoded list.

    Raises:
        Malformed: the list is not one of our messages, or a field has a wrong type or size.
    """
    if type(items) is not list or not items:
        raise Malformed("a message must be a list that starts with its code")
    code = items[0]
    known = _by_code.get(code) if type(code) is int else None
    if known is None:
        raise Malformed("unknown message code")
    return known[1](items)


dumps: Final[Callable[[Any], bytes]] = cbor2.dumps
"""Encodes plain lists, numbers, strings and bytes as CBOR. The same value gives the same bytes on every node."""


def loads(data: bytes, options: dict[str, Any] = DECODER_OPTIONS) -> Any:
    """Decode CBOR bytes to a plain value.

    Raises:
        Malformed: the bytes do not start with a CBOR value within the limits.
        MemoryError: there is too little memory, which says nothing about the bytes.
    """
    try:
        return cbor2.loads(data, **options)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - hostile bytes can raise anything in the decoder (P11)
        raise Malformed(f"not CBOR: {type(error).__name__}: {str(error)[:80]}") from None
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt | SystemExit):
            raise
        raise MemoryError(f"while decoding CBOR: {error}") from None  # a panic of the decoder, which is in Rust


def encode(value: Any) -> bytes:
    """Encode one wire value."""
    return dumps(_by_type[type(value)](value))


def decode(data: bytes) -> Any:
    """Decode one wire value.

    Raises:
        Malformed: the bytes are not one of our messages.
    """
    return from_list(loads(data))


def decode_trusted(encoded: Sequence[bytes]) -> list[Any]:
    """Decode values that a node has checked before it encoded them. The types and sizes of fields are not checked.

    Raises:
        Malformed: one has a code or a number of fields that this release does not know, or is no wire value at all.
    """
    # As one CBOR array, since each call of the decoder is slow. Its last item shows that no value was too long.
    joined = b"".join((b"\x9a", (len(encoded) + 1).to_bytes(4), *encoded, _NULL))
    *values, last = loads(joined, _LIST_OPTIONS)
    if last is not None:
        raise Malformed("bytes after the end of a message")
    try:
        return [_trusted_by_code[items[0]](items) for items in values]
    except (LookupError, TypeError):
        raise Malformed("unknown message code") from None


@dataclasses.dataclass(frozen=True, slots=True)
class _Form:
    """How a field is packed and unpacked. The texts are Python expressions, with `{0}` for the field.

    `unpack` checks any value, and says what is wrong with it. `passes` is a quick check that most values pass; then
    `converted` is the result. `trusted` is the result for a value that needs no check.
    """

    unpack: Unpacker
    passes: str = "False"
    converted: str = "{0}"
    pack: str = "{0}"
    trusted: str = "{0}"

    def checked(self, name: str, unpack: str) -> str:
        """Return the expression that unpacks the variable `name`. `unpack` is the name of that function there."""
        return f"{_of(self.converted, name)} if {_of(self.passes, name)} else {unpack}({name})"


def _of(expression: str, field: str) -> str:
    return expression.replace("{0}", field)


def _is_int(name: str, most: int = INT_MAX) -> str:
    return f"type({name}) is int and 0 <= {name} <= {most}"


def _field(hint: Any) -> _Form:
    limit: MaxBytes | MaxItems | None = None
    if typing.get_origin(hint) is typing.Annotated:
        hint, limit = typing.get_args(hint)[:2]
    if hint is int:
        return _Form(_unpack_int, _is_int("{0}"))
    if hint is bool:
        return _Form(_unpack_bool, "type({0}) is bool")
    if hint is str:
        count = limit.count if isinstance(limit, MaxBytes) else limits.NAME_BYTES_MAX
        return _Form(_unpack_str(count), f"type({{0}}) is str and len({{0}}) <= {count} and {{0}}.isascii()")
    if hint is bytes:
        count = limit.count if isinstance(limit, MaxBytes) else limits.PACKET_BYTES_MAX
        return _Form(_unpack_bytes(count), f"type({{0}}) is bytes and len({{0}}) <= {count}")
    if hint is Ballot:
        numbers = f"{_is_int('{0}[0]', limits.BALLOT_COUNTER_MAX)} and {_is_int('{0}[1]')}"
        ballot = "_new_tuple(Ballot, {0})"
        return _Form(_unpack_ballot, "type({0}) is list and len({0}) == 2 and " + numbers, ballot, "[*{0}]", ballot)
    if typing.get_origin(hint) is tuple:
        count = limit.count if isinstance(limit, MaxItems) else limits.PACKET_MESSAGES_MAX
        return _tuple_of(_field(typing.get_args(hint)[0]), count)
    if isinstance(hint, types.UnionType) or typing.get_origin(hint) is typing.Union:
        return _one_of(typing.get_args(hint))
    if dataclasses.is_dataclass(hint):
        return _one_of((hint,))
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
            raise Malformed("expected text")
        if len(value) > count or (not value.isascii() and len(value.encode("utf-8", "surrogatepass")) > count):
            raise Malformed(f"text of more than {count} bytes")
        return value

    return unpack


def _unpack_bytes(count: int) -> Unpacker:
    def unpack(value: Any) -> bytes:
        if type(value) is not bytes:
            raise Malformed("expected bytes")
        if len(value) > count:
            raise Malformed(f"more than {count} bytes")
        return value

    return unpack


def _unpack_ballot(value: Any) -> Ballot:
    if type(value) is not list or len(value) != 2:
        raise Malformed("expected a ballot")
    if _unpack_int(value[0]) > limits.BALLOT_COUNTER_MAX:
        raise Malformed("a ballot higher than any election could reach")
    _unpack_int(value[1])
    return tuple.__new__(Ballot, value)


def _tuple_of(item: _Form, count: int) -> _Form:
    """Most tuples have one item, as the resources of a claim and their paths do. That one is handled without a call."""
    compiled: list[Unpacker] = []

    def unpack(value: Any) -> Any:
        if type(value) is not list:
            raise Malformed("expected a list")
        if len(value) > count:
            raise Malformed(f"more than {count} items")
        if not compiled:
            line = f"def each(items): return tuple([{item.checked('item', '_unpack')} for item in items])"
            compiled.append(_compile("each", [line], _NAMES | {"_unpack": item.unpack}))
        return compiled[0](value)

    def each(expression: str) -> str:
        if expression == "{0}":
            return "{0}"
        first, every = _of(expression, "{0}[0]"), _of(expression, "_item")
        return f"[] if not {{0}} else [{first}] if len({{0}}) == 1 else [{every} for _item in {{0}}]"

    passes = "type({0}) is list and len({0}) == 1 and " + _of(item.passes, "{0}[0]")
    converted = f"({_of(item.converted, '{0}[0]')},)"
    pack = "[*{0}]" if item.pack == "{0}" else f"({each(item.pack)})"
    return _Form(unpack, passes, converted, pack, f"tuple({each(item.trusted)})")


def _one_of(classes: tuple[Any, ...]) -> _Form:
    def unpack(value: Any) -> Any:
        raise Malformed(f"{type(from_list(value)).__name__} is not allowed here")

    codes = ", ".join(str(_code_of[cls]) for cls in classes)
    passes = "type({0}) is list and {0} and type({0}[0]) is int and {0}[0] in {" + codes + ",}"
    return _Form(
        unpack, passes, "_by_code[{0}[0]][1]({0})", "_by_type[type({0})]({0})", "_trusted_by_code[{0}[0]]({0})"
    )
