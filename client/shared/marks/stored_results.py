"""Encodes the result of a `once` call for its duplicates, and fetches it for them.

A stored result is its origin, a letter for its format, and the content (docs/internals/formats.md). The origin names
the function that returned it. That only ever causes a warning, since renaming a function must not repeat its work.
"""

import json
import math
from dataclasses import replace
from typing import Any, Final

from ....core import limits
from ....core.text import format_name
from ....core.wire.commands import ReadResult
from ....core.wire.results import StoredResult
from ...errors import ResultNotStored
from ...sansio.calls import ResultCallback, ResultOrError
from ...sansio.protocol import Protocol
from .origins import may_be_same_function

_BYTES, _JSON, _ORIGIN = b"b", b"j", b"f"

_TOO_LARGE: Final = f"it is larger than {limits.RESULT_BYTES_MAX:,} bytes; return an ID instead"
_ADVICE: Final = "return bytes, or plain dicts, lists, strings, numbers, booleans and None"


def find_other_origin(data: bytes, origin: str) -> str | None:
    """Return the origin of a stored result, unless it is unknown or may be the same function as `origin`."""
    other, _ = _split_origin(data)
    return None if not other or may_be_same_function(origin, other) else other


def _split_origin(data: bytes) -> tuple[str, bytes]:
    if not data.startswith(_ORIGIN):
        return "", data
    origin, _, rest = data[1:].partition(b"\n")
    return origin[: limits.RESULT_ORIGIN_BYTES_MAX].decode(errors="replace"), rest


def encode_result(value: object, origin: str = "") -> bytes:
    """Return the stored form of a result, or raise ValueError with a reason that does not quote it."""
    if type(value) is bytes:
        kind, content = _BYTES, value
    else:
        _check_survives_json(value)
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
        kind, content = _JSON, text.encode(errors="surrogatepass")
    if len(content) > limits.RESULT_BYTES_MAX:
        raise ValueError(_TOO_LARGE)
    return (_ORIGIN + origin.encode() + b"\n" if origin else b"") + kind + content


def _check_survives_json(value: object) -> None:
    """Require exact types: an enum or an OrderedDict would come back as an equal value that behaves differently."""
    pending, least_bytes = [(value, 0)], 0
    while pending:
        item, depth = pending.pop()
        if type(item) is str or type(item) is list or type(item) is dict:
            least_bytes += len(item)
        elif type(item) is float and not math.isfinite(item):
            raise ValueError("JSON has no infinity and no NaN")
        elif item is not None and type(item) not in (bool, int, float):
            raise ValueError(f"a value of type {type(item).__name__} does not survive JSON; {_ADVICE}")
        if least_bytes > limits.RESULT_BYTES_MAX:  # a huge result must not delay the mark
            raise ValueError(_TOO_LARGE)
        if depth > limits.RESULT_DEPTH_MAX:
            raise ValueError(f"it contains itself, or is nested more than {limits.RESULT_DEPTH_MAX} levels deep")
        if type(item) is dict:
            if set(map(type, item)) - {str}:
                raise ValueError("a dict has a key that is not a plain string, which does not survive JSON")
            pending += [(part, depth + 1) for part in (*item, *item.values())]
        elif type(item) is list:
            pending += [(part, depth + 1) for part in item]


def decode_result(data: bytes, path: tuple[str, ...]) -> Any:
    """Return the result that a mark has, or raise ResultNotStored."""
    _, result = _split_origin(data)
    kind, content = result[:1], result[1:]
    if kind == _BYTES:
        return content
    if kind == _JSON:
        try:
            return json.loads(content.decode(errors="surrogatepass"))
        except ValueError, RecursionError:
            pass
    problem = "this client cannot read its result" if data else "the first call did not store its result"
    raise ResultNotStored(f"the work for {format_name(path)} is done, and was not repeated, but {problem}")


def fetch_result(
    protocol: Protocol, query: ReadResult, *, on_done: ResultCallback, deadline_ms: int | None = None
) -> None:
    """Send a query. If it wants data and the result is larger, repeat it with the size, for the send window to pace."""

    def done(result: ResultOrError) -> None:
        if isinstance(result, StoredResult) and 0 < query.bytes_max < result.size:
            fetch_result(protocol, replace(query, bytes_max=result.size), on_done=on_done, deadline_ms=deadline_ms)
        else:
            on_done(result)

    protocol.call(query, on_done=done, deadline_ms=deadline_ms)
