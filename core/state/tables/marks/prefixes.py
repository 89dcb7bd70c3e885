"""Finds the marks below a path without scanning the others.

An entry for each prefix would double the memory of names such as `("user", id, "welcomed")`. Prefixes therefore share a
fixed number of buckets, in which a mark costs one pointer for each of its prefixes.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from ...containers.sorted_set import SortedSet
from ...records import MarkRecord

BUCKETS: Final = 16_384
"""One path in this many shares the bucket of a crowded prefix, and is slow to search. Together they take 4 MB."""

DEPTH_MAX: Final = 6
"""Longer prefixes share the bucket of their first segments, which bounds the cost of setting a mark."""


class PrefixIndex:
    """Files a mark under every path above it, and a permit under its own name too. `MarkIndex.names` has the rest."""

    def __init__(self) -> None:
        self._buckets: defaultdict[int, SortedSet] = defaultdict(SortedSet)

    def add(self, marks: list[MarkRecord]) -> None:
        """File marks whose tokens ascend, and are above all earlier ones."""
        for prefix, run in groupby(marks, _longest_prefix):  # most have one of a few parents
            tokens = [mark.token for mark in run]
            for number in _list_buckets(*prefix):
                self._buckets[number].update(tokens)

    def remove(self, mark: MarkRecord) -> None:
        for number in _list_buckets(*_longest_prefix(mark)):
            self._buckets[number].discard(mark.token)
            if not self._buckets[number]:
                del self._buckets[number]

    def tokens_after(self, namespace: str, path: tuple[str, ...], after: int) -> Iterator[int]:
        """Yield the tokens that are filed under a path, and others from its bucket, in ascending order."""
        return self._buckets.get(_list_buckets(namespace, path)[-1], SortedSet()).after(after)


def _longest_prefix(mark: MarkRecord) -> tuple[str, tuple[str, ...]]:
    return mark.namespace, mark.path if mark.units else mark.path[:-1]


def _list_buckets(namespace: str, path: tuple[str, ...]) -> list[int]:
    """Return the bucket of each prefix, from the empty one on. `hash` would make pages differ between processes."""
    numbers, checksum = [], 0
    for segment in (namespace, *path[:DEPTH_MAX]):
        checksum = zlib.crc32(segment.encode(), checksum + 1)  # adding 1 separates the segments
        numbers.append(checksum % BUCKETS)
    return numbers
