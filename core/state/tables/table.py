"""An in-memory table of records that tracks their size and which ones have changed since the last save."""

from collections.abc import Iterator
from typing import Protocol

from ... import limits
from ..quotas.size import StateSize, record_bytes
from .paging import numbers_after


class Numbered(Protocol):
    """A record with a number. Numbers are assigned in creation order."""

    number: int


class ChangeTracker(dict[int, None]):
    """Replaces a table's `changed` dict during a snapshot, and also records every change in `dirty`."""

    __slots__ = ("dirty",)

    def __init__(self, changed: dict[int, None]) -> None:
        super().__init__(changed)
        self.dirty: dict[int, None] = {}

    def __setitem__(self, number: int, _: None) -> None:
        super().__setitem__(number, None)
        self.dirty[number] = None


class Table[R: Numbered]:
    """Records of one type, indexed by number and by a key such as (namespace, path)."""

    def __init__(self, size: StateSize) -> None:
        self._size = size
        self._sizes: dict[int, int] = {}
        self._owners: dict[int, str] = {}  # only for records that are charged to a quota
        self.changed: dict[int, None] = {}
        """The numbers of records that were added, changed or deleted since the last save."""
        self._records: dict[int, R] = {}
        self.by_key: dict[object, R] = {}
        self._numbers: list[int] = []  # sorted, for pagination; may include deleted records

    def __len__(self) -> int:
        return len(self._records)

    def put(self, key: object, record: R) -> None:
        """Insert a new record, or mark an existing one as changed."""
        if record.number not in self._records:
            self._numbers.append(record.number)
        self._records[record.number] = record
        self._account(record.number, record_bytes(record), getattr(record, "owner", ""))
        self.by_key[key] = record
        self.changed[record.number] = None

    def lookup(self, key: object) -> R | None:
        return self.by_key.get(key)

    def drop(self, key: object) -> R:
        """Delete and return the record with this key."""
        number = self.by_key.pop(key).number
        self.changed[number] = None
        self._account(number, 0, "")
        record = self._records.pop(number)
        if len(self._numbers) > 2 * len(self._records) + limits.STALE_ENTRIES_MIN:
            self._numbers = sorted(self._records)
        return record

    def record(self, number: int) -> R | None:
        return self._records.get(number)

    def records(self) -> list[R]:
        """Return all records, sorted by number."""
        return [self._records[number] for number in sorted(self._records)]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the record numbers above `number` in ascending order. Some may belong to deleted records."""
        return numbers_after(self._numbers, number)

    def _account(self, number: int, new_size: int, owner: str) -> None:
        """Update the size accounting. Both the record's size and its owner may have changed since the last `put`."""
        old_size = self._sizes.pop(number, 0)
        self._size.total_bytes += new_size - old_size
        if new_size:
            self._sizes[number] = new_size
        if number in self._owners:
            self._size.charge(self._owners.pop(number), -old_size)
        if owner:
            self._owners[number] = owner
            self._size.charge(owner, new_size)
