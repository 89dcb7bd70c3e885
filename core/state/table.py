"""A table of records of one kind, by number and by key. It tracks what has changed since the last save."""

from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

from .paging import numbers_after
from .size import StateSize, record_bytes


class Numbered(Protocol):
    """A record with a number. Records are numbered in the order of their creation."""

    number: int


R = TypeVar("R", bound=Numbered)


class Table(Generic[R]):
    """Records by number and by key, such as a namespace and path."""

    def __init__(self, size: StateSize) -> None:
        """Start empty. The records count in `size`."""
        self._size = size
        self._bytes_of: dict[int, int] = {}
        self._owner_of: dict[int, str] = {}  # only of records that count in a quota
        self.changed: dict[int, None] = {}
        """The numbers of records that were added, changed or deleted since the last save."""
        self._records: dict[int, R] = {}
        self.by_key: dict[object, R] = {}
        self._numbers: list[int] = []  # in order; some may be deleted

    def __len__(self) -> int:
        """Return how many records there are."""
        return len(self._records)

    def put(self, key: object, record: R) -> None:
        """Add a record under a new key, or note that the record of this key has changed."""
        if record.number not in self._records:
            self._numbers.append(record.number)
        self._records[record.number] = record
        self._count(record.number, record_bytes(record), getattr(record, "owner", ""))
        self.by_key[key] = record
        self.changed[record.number] = None

    def of(self, key: object) -> R | None:
        """Return the record of a key, None if there is none."""
        return self.by_key.get(key)

    def drop(self, key: object) -> R:
        """Delete the record of a key, and return it."""
        number = self.by_key.pop(key).number
        self.changed[number] = None
        self._count(number, 0, "")
        record = self._records.pop(number)
        if len(self._numbers) > 2 * len(self._records) + 1000:
            self._numbers = sorted(self._records)
        return record

    def record(self, number: int) -> R | None:
        """Return the record with this number, None if it is deleted."""
        return self._records.get(number)

    def records(self) -> list[R]:
        """Return all records, by number."""
        return [self._records[number] for number in sorted(self._records)]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the numbers above this one, in order. Some may belong to deleted records."""
        return numbers_after(self._numbers, number)

    def _count(self, number: int, new: int, owner: str) -> None:
        """Count the size of a record for its owner. Both may have changed since it was last put."""
        old = self._bytes_of.pop(number, 0)
        self._size.total_bytes += new - old
        if new:
            self._bytes_of[number] = new
        if number in self._owner_of:
            self._size.charge(self._owner_of.pop(number), -old)
        if owner:
            self._owner_of[number] = owner
            self._size.charge(owner, new)
