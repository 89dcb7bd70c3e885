"""Finds the marks below a path without scanning the others.

An entry for each prefix would double the memory of names such as `("user", id, "welcomed")`. Prefixes therefore share a
fixed number of buckets, in which a mark costs one pointer for each of its prefixes.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

from .sorted_set import SortedSet

BUCKETS: Final = 16_384
"""One path in this many shares the bucket of a crowded prefix, and is slow to search. Together they take 4 MB."""

DEPTH_MAX: Final = 6
"""Longer prefixes share the bucket of their first segments, which bounds the cost of setting a mark."""


class PrefixIndex:
    """Files a token under a path and under every path above it."""

    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        self._buckets: defaultdict[int, SortedSet] = defaultdict(SortedSet)

    def add(self, entries: Iterable[tuple[tuple[str, ...], int]]) -> None:
        """File paths with their tokens, which are in ascending order."""
        added: defaultdict[int, list[int]] = defaultdict(list)
        for path, token in entries:
            for number in _list_buckets(path):
                added[number].append(token)
        for number, tokens in added.items():
            self._buckets[number].update(tokens)

    def remove(self, path: tuple[str, ...], token: int) -> None:
        for number in _list_buckets(path):
            self._buckets[number].discard(token)
            if not self._buckets[number]:
                del self._buckets[number]

    def tokens_after(self, path: tuple[str, ...], after: int) -> Iterator[int]:
        """Yield the tokens that are filed under a path, and others from its bucket, in ascending order."""
        return self._buckets.get(_find_bucket(path[:DEPTH_MAX]), SortedSet()).after(after)


@lru_cache(256)  # most marks have one of a few parents, and a restart files them all
def _list_buckets(path: tuple[str, ...]) -> tuple[int, ...]:
    if not path:
        return (_find_bucket(path),)
    path = path[:DEPTH_MAX]
    above, own = _list_buckets(path[:-1]), _find_bucket(path)
    return above if own in above else (*above, own)


def _find_bucket(prefix: tuple[str, ...]) -> int:
    return zlib.crc32("\0".join(prefix).encode()) % BUCKETS  # `hash` would make pages differ between processes
