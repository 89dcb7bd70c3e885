"""Decodes a snapshot one record at a time.

The CBOR decoder blocks all other threads while it decodes a value. A snapshot can be as large as a gigabyte, so
decoding it in a single call would stop the node's acceptor from voting.

After the records come the recent events and the intervals: past holds and waits, kept in two ring buffers.

Labels such as P11 refer to docs/reference/guarantees.md.
"""

from typing import IO, Any, Final, cast

import cbor2

from ...errors import Malformed
from ...wire import versions
from ...wire.codec import DECODER_OPTIONS, INT_MAX, from_list
from ...wire.events import EventOrRun, is_readable
from ..containers.steps import Steps
from ..history.timeline import ClockSample, SavedRing, parse_rows, parse_samples
from ..records import StateHeader, count_snapshot_tables

SavedIntervals = tuple[list[ClockSample], list[SavedRing]]
"""The arguments of `IntervalLog.restore`."""

_NO_INTERVALS: Final[SavedIntervals] = ([], [])


class _BufferReader:
    """A read-only file object over a buffer. Unlike `BytesIO`, it never copies the whole buffer."""

    def __init__(self, data: bytes | bytearray) -> None:
        self._data = memoryview(data)
        self.position = 0

    def read(self, count: int) -> bytes:
        start, self.position = self.position, min(self.position + count, len(self._data))
        return bytes(self._data[start : self.position])

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        self.position = offset + (0, self.position, len(self._data))[whence]
        return self.position

    def tell(self) -> int:
        return self.position


def read_snapshot(data: bytes | bytearray) -> Steps[tuple[Any, list[list[Any]], list[EventOrRun], SavedIntervals]]:
    """Return the header, the record lists in `RECORD_KINDS` order, the recent events and the recent intervals.

    The steps count bytes. The state does not depend on events or intervals, so missing or unreadable ones are left out.

    Raises:
        Malformed: the data does not start with a header and the expected number of record lists.
    """
    reader = _BufferReader(data)
    decoder = cbor2.CBORDecoder(cast(IO[bytes], reader), **DECODER_OPTIONS)
    rows = []
    try:
        count = _read_list_header(decoder)
        header = from_list(decoder.decode())
        for _ in range(count - 1):
            records = yield from _read_list(decoder, reader)
            rows.append(records)
    except Malformed:
        raise
    except Exception as error:  # noqa: BLE001 - hostile input can make the decoder raise anything (P11)
        raise Malformed(f"invalid CBOR: {type(error).__name__}: {str(error)[:80]}") from None
    expected = count_snapshot_tables(header.version if isinstance(header, StateHeader) else versions.FIRST)
    if len(rows) != expected:
        raise Malformed(f"a snapshot must have a header and {expected} lists of records")
    try:
        events = yield from _read_list(decoder, reader)
    except Exception:  # noqa: BLE001 - as above
        return header, rows, [], _NO_INTERVALS  # the decoder must not be used again after an error
    return header, rows, events if all(map(is_readable, events)) else [], _read_intervals(decoder)


def _read_intervals(decoder: cbor2.CBORDecoder) -> SavedIntervals:
    """Read the clock samples and the two rings, which follow the events."""
    try:
        return parse_samples(decoder.decode()), [_read_ring(decoder), _read_ring(decoder)]
    except Exception:  # noqa: BLE001 - as in `read_snapshot`
        return _NO_INTERVALS


def _read_ring(decoder: cbor2.CBORDecoder) -> SavedRing:
    """Read a row count, followed by blocks of rows."""
    count = decoder.decode()
    if type(count) is not int or not 0 <= count <= INT_MAX // 4:
        raise Malformed("expected a number of intervals")
    return count, [row for _ in range(_read_list_header(decoder)) for row in parse_rows(decoder.decode())]


def _read_list(decoder: cbor2.CBORDecoder, reader: _BufferReader) -> Steps[list[Any]]:
    items = []
    for _ in range(_read_list_header(decoder)):
        start = reader.position
        items.append(from_list(decoder.decode()))
        yield reader.position - start  # the decoder may read a few kilobytes ahead
    return items


def _read_list_header(decoder: cbor2.CBORDecoder) -> int:
    """Read a CBOR array header (RFC 8949, section 3), and return the length of the array."""
    (initial_byte,) = decoder.read(1)
    major_type, info = divmod(initial_byte, 32)
    if major_type != 4 or info > 27:
        raise Malformed("a snapshot must consist of lists")
    return info if info < 24 else int.from_bytes(decoder.read(1 << (info - 24)), "big")
