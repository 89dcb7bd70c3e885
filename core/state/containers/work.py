"""Counts the work of a query, and splits long loops into slices. See `queries.scheduler`."""

from collections.abc import Generator, Iterator, Sequence
from typing import Final

from ... import limits

type Sliced[T] = Generator[None, None, T]
"""A computation that yields between slices. Log entries may be applied at each yield, so it must not be in the middle
of iterating over the state."""

# The cost of each step, in units of roughly a microsecond. Scanning a record or checking a path costs one unit.
QUERY_COST: Final = 30
ROW_COST: Final = 15
"""Building and encoding one row of a result."""
PATH_COST: Final = 3
"""Each path in such a row."""
EXPANSION_COST: Final = 2
"""Decoding one event of a `RenewalRun`."""
DECODING_COST: Final = 6
"""Decoding and checking one event from the archive."""
BYTES_PER_UNIT: Final = 200
"""Bytes of a stored result that are encoded and sent for one unit."""
COPIES_PER_UNIT: Final = 50
"""Items that a built-in function copies for one unit."""


class Meter:
    """The work done in the current slice."""

    __slots__ = ("work",)

    def __init__(self) -> None:
        self.work = 0

    def is_exhausted(self) -> bool:
        """Return whether a scan should end its page early, even though it has not reached its limit of records."""
        return self.work >= limits.QUERY_SLICE_WORK_MAX

    def split[T](self, items: Sequence[T], cost: int = 1) -> Iterator[Sequence[T]]:
        """Split the items into slices, charging `cost` for each item. The caller should yield after each slice."""
        size = max(1, limits.QUERY_WORK_PER_TURN // cost)
        for start in range(0, len(items), size):
            chunk = items[start : start + size]
            self.work += cost * len(chunk)
            yield chunk
