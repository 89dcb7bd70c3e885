"""Reads the records of a snapshot one by one.

Decoding one value blocks all other threads, and a snapshot may have a gigabyte. Decoded as one value, it would keep the
node's acceptor from voting.
"""

from typing import IO, Any, cast

import cbor2

from ..errors import Malformed
from ..wire.codec import DECODER_OPTIONS, from_list
from ..wire.events import Event
from .records import RECORD_KINDS


class _File:
    """Bytes with the interface of a file, for the decoder."""

    def __init__(self, data: bytes | bytearray) -> None:
        self._data = memoryview(data)
        self._at = 0

    def read(self, count: int) -> bytes:
        begin, self._at = self._at, min(self._at + count, len(self._data))
        return bytes(self._data[begin : self._at])

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        self._at = offset + (0, self._at, len(self._data))[whence]
        return self._at

    def tell(self) -> int:
        return self._at


def read_snapshot(data: bytes | bytearray) -> tuple[Any, list[list[Any]], list[Event]]:
    """Return the header, the lists of records in the order of `RECORD_KINDS`, and the latest events.

    The state does not depend on the events. If they are missing or unreadable, there are none.

    Raises:
        Malformed: the bytes do not begin with a header and this many lists of records.
    """
    decoder = cbor2.CBORDecoder(cast(IO[bytes], _File(data)), **DECODER_OPTIONS)
    try:
        count = _begin_list(decoder)
        header = from_list(decoder.decode())
        rows = [_read_list(decoder) for _ in range(count - 1)]
    except Malformed:
        raise
    except Exception as error:  # noqa: BLE001 - hostile bytes can raise anything in the decoder (P11)
        raise Malformed(f"not CBOR: {type(error).__name__}: {str(error)[:80]}") from None
    if len(rows) != len(RECORD_KINDS):
        raise Malformed(f"a snapshot must have a header and {len(RECORD_KINDS)} lists of records")
    try:
        events = _read_list(decoder)
    except Exception:  # noqa: BLE001 - as above
        events = []
    return header, rows, events if all(isinstance(event, Event) for event in events) else []


def _read_list(decoder: cbor2.CBORDecoder) -> list[Any]:
    return [from_list(decoder.decode()) for _ in range(_begin_list(decoder))]


def _begin_list(decoder: cbor2.CBORDecoder) -> int:
    """Return how many items the list that begins here has."""
    (first,) = decoder.read(1)
    kind, size = divmod(first, 32)
    if kind != 4 or size > 27:
        raise Malformed("a snapshot must consist of lists")
    return size if size < 24 else int.from_bytes(decoder.read(1 << (size - 24)), "big")
