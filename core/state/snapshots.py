"""Builds snapshots incrementally while the state keeps changing.

Encoding a large state takes seconds, and the learner cannot block for that long. Each table's records are therefore
encoded one slice at a time, in ascending order of their numeric IDs. Records that change in the meantime are marked
dirty and re-encoded in progressively shorter rounds, until a round leaves none dirty. The snapshot is then exactly the
state at a single slot (P1 in docs/reference/guarantees.md).

A *slice* is the bounded amount of work that is done before yielding control to the learner.
"""

from bisect import bisect_right
from collections.abc import Generator, Iterable
from typing import Any

from .. import limits
from ..value import value
from ..wire import versions
from ..wire.codec import dumps, encode
from ..wire.events import EventOrRun, count_events
from .history.timeline import SavedRing
from .machine import StateMachine
from .records import count_snapshot_tables
from .tables.table import ChangeTracker

BLOCK_RECORDS = 1000
"""Encoded records are stored in blocks of this size, so that no single step has to copy all of them."""

PACK_BYTES_PER_SLICE = 1024 * 1024
"""Approximate amount of encoded data to concatenate per slice."""

EVENTS_PER_SLICE = 500
"""Number of events to encode per slice. A slice takes about two milliseconds."""

EVENTS_BYTES_MAX = 4 * 1024 * 1024
"""Maximum encoded size of the events in a snapshot. The same limit applies separately to each of the two ring buffers
in `IntervalLog`, which record past holds and waits. Each typically needs less than half of this."""


@value
class Snapshot:
    """The state as of `slot`, split into chunks. All chunks but the last have the same size."""

    slot: int
    total: int
    chunk_bytes: int
    chunks: tuple[bytes, ...]

    def chunk_at(self, offset: int, size_max: int) -> bytes:
        """Return the bytes from `offset` to the end of the chunk that contains it, but at most `size_max`."""
        index, start = divmod(offset, self.chunk_bytes)
        return self.chunks[index][start : start + size_max]


SnapshotJob = Generator[Snapshot | None]
"""Yields None after each slice of work, and finally the snapshot."""


class _TableEncoder:
    """Accumulates the encoded records of one table."""

    def __init__(self, table: Any) -> None:
        self.numbers: Iterable[int] = table.numbers_after(0)  # existing records; newer ones will be marked dirty
        self.table = table
        self.changes = table.changed = ChangeTracker(table.changed)
        self.blocks: list[dict[int, bytes]] = [{}]
        self._block_starts = [0]
        self._last_number = 0

    def encode(self, number: int) -> int:
        """Encode a record's current value, or drop it if deleted. Return its encoded size."""
        self.changes.dirty.pop(number, None)
        block = self.blocks[bisect_right(self._block_starts, number) - 1]
        record = self.table.record(number)
        if record is None:
            block.pop(number, None)
            return 0
        if number not in block:
            assert number > self._last_number, "a new record must have the highest number"
            self._last_number = number
            if len(block) >= BLOCK_RECORDS:
                block = {}
                self.blocks.append(block)
                self._block_starts.append(number)
        data = block[number] = encode(record)
        return len(data)

    def take_dirty(self) -> list[int]:
        """Return the sorted numbers of the dirty records, and mark them clean."""
        dirty, self.changes.dirty = self.changes.dirty, {}
        return sorted(dirty)

    def drain(self) -> Generator[bytes]:
        """Yield the encoded records in order: a block at a time, or one by one if a block exceeds a slice."""
        self.blocks.reverse()
        while self.blocks:
            block = self.blocks.pop()  # pop, to free each block as we go
            if sum(map(len, block.values())) <= PACK_BYTES_PER_SLICE:
                yield b"".join(block.values())
            else:
                yield from map(block.pop, list(block))


def make_snapshot(state: StateMachine) -> SnapshotJob:
    """Build a snapshot incrementally. The caller may apply entries between slices."""
    encoders = [_TableEncoder(table) for table in state.tables.values()]
    try:
        yield from _encode_tables(encoders)
        # Do not yield again until the header is encoded, so that everything reflects the same slot.
        slot, header = state.applied_upto, encode(state.header)
        events = state.history.after(0) if state.header.version >= versions.PERSISTENT_EVENTS else []
        log = state.intervals
        table_count = count_snapshot_tables(state.header.version)
        has_intervals = state.header.version >= versions.INSPECTION and log.samples
        rings = [(ring.count, list(ring.rows)) for ring in log.rings]
        intervals = _encode_intervals(log.samples_to_primitives(), rings) if has_intervals else None
    finally:
        for encoder in encoders:
            encoder.table.changed = dict(encoder.changes)
    yield from _pack(slot, header, encoders[:table_count], events, intervals)


def _encode_tables(encoders: list[_TableEncoder]) -> Generator[None]:
    """Encode the records in rounds of slices, and return once none is dirty."""
    records_max, bytes_max = limits.SNAPSHOT_SLICE_RECORDS, limits.SNAPSHOT_SLICE_BYTES
    slice_records = slice_bytes = 0
    round_size = sum(len(encoder.table) for encoder in encoders)
    pending = [encoder.numbers for encoder in encoders]
    while True:
        for encoder, numbers in zip(encoders, pending, strict=True):
            for number in numbers:
                slice_records += 1
                slice_bytes += encoder.encode(number)
                if slice_records >= records_max or slice_bytes >= bytes_max:
                    slice_records = slice_bytes = 0
                    yield None
        dirty_count = sum(len(encoder.changes.dirty) for encoder in encoders)
        if not dirty_count:
            return
        if 2 * dirty_count > round_size:  # records are changing too fast: use larger slices in order to converge
            records_max, bytes_max = 2 * records_max, 2 * bytes_max
        round_size = dirty_count
        pending = [encoder.take_dirty() for encoder in encoders]


def _pack(
    slot: int,
    header: bytes,
    encoders: list[_TableEncoder],
    events: list[EventOrRun],
    intervals: Generator[None, None, bytes] | None,
) -> SnapshotJob:
    """Assemble the same bytes as `StateMachine.snapshot`, append the history, and split the result into chunks."""
    size = limits.SNAPSHOT_CHUNK_BYTES
    chunks: list[bytes] = []
    buffer = bytearray(_list_header(1 + len(encoders)) + header)

    def flush_full_chunks() -> None:
        while len(buffer) > size:
            chunks.append(bytes(buffer[:size]))
            del buffer[:size]

    slice_bytes = 0
    for encoder in encoders:
        buffer += _list_header(sum(map(len, encoder.blocks)))
        for records in encoder.drain():
            buffer += records
            flush_full_chunks()
            slice_bytes += len(records)
            if slice_bytes >= PACK_BYTES_PER_SLICE:
                slice_bytes = 0
                yield None
    encoded_events = yield from _encode_events(events)
    buffer += encoded_events if intervals is None else (encoded_events or _list_header(0)) + (yield from intervals)
    flush_full_chunks()
    chunks.append(bytes(buffer))
    yield Snapshot(slot, (len(chunks) - 1) * size + len(buffer), size, tuple(chunks))


def _encode_events(events: list[EventOrRun]) -> Generator[None, None, bytes]:
    """Encode as many of the newest events as fit in `EVENTS_BYTES_MAX`. Return b"" if there are none."""
    encoded: list[bytes] = []
    size = slice_events = 0
    for item in reversed(events):
        data = encode(item)
        size += len(data)
        if size > EVENTS_BYTES_MAX:
            break
        encoded.append(data)
        slice_events += count_events(item)
        if slice_events >= EVENTS_PER_SLICE:
            slice_events = 0
            yield None
    return _list_header(len(encoded)) + b"".join(reversed(encoded)) if encoded else b""


def _encode_intervals(samples: list[Any], rings: list[SavedRing]) -> Generator[None, None, bytes]:
    """Encode an interval log, with as many of each ring's newest rows as fit in `EVENTS_BYTES_MAX`."""
    parts = [dumps(samples)]
    for count, rows in rings:
        blocks: list[bytes] = []
        size = 0
        for end in range(len(rows), 0, -EVENTS_PER_SLICE):
            block = dumps(rows[max(0, end - EVENTS_PER_SLICE) : end])
            size += len(block)
            if size > EVENTS_BYTES_MAX:
                break
            blocks.append(block)
            yield None
        parts += [dumps(count), _list_header(len(blocks)), *reversed(blocks)]
    return b"".join(parts)


def _list_header(length: int) -> bytes:
    """Return a CBOR array header: the length encoded as an unsigned integer, with the major type set to 4."""
    initial_byte, *rest = dumps(length)
    return bytes([initial_byte | 0x80, *rest])
