"""Hashes the fingerprint of a `once` call.

Hashes outlive a release, so the encoding is frozen (docs/internals/formats.md). Only types may be added.
"""

import hashlib
import inspect
from collections import OrderedDict, defaultdict
from datetime import date, time
from decimal import Decimal
from enum import Enum
from uuid import UUID

from ...errors import BadRequest


def hash_fingerprint(value: object) -> bytes:
    """Return a hash that is the same in every process, or raise BadRequest."""
    if inspect.iscoroutine(value):
        value.close()  # avoid an additional "never awaited" warning
    try:
        return _hash(value)
    except RecursionError:
        raise BadRequest("the fingerprint contains itself, or is nested too deeply") from None


def _hash(value: object) -> bytes:
    return hashlib.sha256(_encode(value)).digest()


def _encode(value: object) -> bytes:
    """Return a letter for the type, followed by the content. Items are hashed first, so they cannot run together."""
    match value:
        case Enum():
            return _encode(value.value)
        case None | bool():
            return f"c{value}".encode()
        case int() | Decimal():
            return _encode_number(Decimal(value))
        case float():
            return _encode_number(Decimal(float.__repr__(value)))
        case str():
            return b"s" + value.encode(errors="surrogatepass")
        case bytes() | bytearray():
            return b"b" + value
        case UUID():
            return b"u" + value.bytes
        case date() | time():
            return b"t" + value.isoformat().encode()
        case list() | tuple():
            return b"l" + b"".join(map(_hash, value))
        case set() | frozenset():
            return b"e" + b"".join(sorted(map(_hash, value)))
        case dict() if type(value) in (dict, OrderedDict, defaultdict):  # the items of Django's QueryDict omit values
            return b"d" + b"".join(sorted(map(_hash, value.items())))
    raise BadRequest(
        f"a fingerprint cannot contain a value of type {type(value).__name__}; return the fields that matter, such as "
        "strings, bytes, numbers, Decimals or UUIDs, in a list or a plain dict. Convert any other value, as in "
        "str(url) or, for Pydantic, model.model_dump() and secret.get_secret_value()"
    )


def _encode_number(number: Decimal) -> bytes:
    """Encode 10, 10.0 and Decimal("10.00") alike. `Decimal.normalize` would round to the thread's precision."""
    sign, digits, exponent = number.as_tuple()
    if not isinstance(exponent, int):  # infinite, or not a number
        return f"n{number}".encode()
    significant = "".join(map(str, digits)).rstrip("0")
    return f"n{'-' * sign}{significant}e{exponent + len(digits) - len(significant)}".encode() if number else b"n0"
