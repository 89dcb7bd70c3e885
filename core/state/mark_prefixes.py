"""Finds the marks below a path without scanning the others.

An entry for each prefix would double the memory of names such as `("user", id, "welcomed")`. Prefixes therefore share a
fixed number of buckets, in which a mark costs one pointer for each of its prefixes.
"""

import bisect
import zlib
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from operator import itemgetter
from typing import Final

BUCKETS: Final = 16_384
"""One path in this many shares the bucket of a crowded prefix, and is slow to search. Together they take 3 MB."""

DEPTH_MAX: Final = 6
"""Longer prefixes share the bucket of their first segments, which bounds the cost of setting a mark."""

CHUNK_SIZE: Final = 1024
"""A bucket is split into chunks, because deleting from one list of a million tokens would move megabytes."""

_first: Final = itemgetter(0)


class PrefixIndex:
    """Files a token under a path and under every path above it. Tokens must be added in ascending order."""

    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        self._buckets: dict[int, list[list[int]]] = {}

    def add(self, path: tuple[str, ...], token: int) -> None:
        for number in _list_buckets(path):
            chunks = self._buckets.get(number)
            if chunks is None:
                self._buckets[number] = [[token]]
            elif len(chunks[-1]) < CHUNK_SIZE:
                chunks[-1].append(token)
            else:
                chunks.append([token])

    def remove(self, path: tuple[str, ...], token: int) -> None:
        for number in _list_buckets(path):
            chunks = self._buckets[number]
            position = bisect.bisect_right(chunks, token, key=_first) - 1
            chunk = chunks[position]
            del chunk[bisect.bisect_left(chunk, token)]
            if not chunk:
                del chunks[position]
            if not chunks:
                del self._buckets[number]

    def tokens_after(self, path: tuple[str, ...], after: int) -> Iterator[int]:
        """Yield the tokens that are filed under a path, and others from its bucket, in ascending order."""
        chunks = self._buckets.get(_find_bucket(path[:DEPTH_MAX]), [])
        for chunk in islice(chunks, max(0, bisect.bisect_right(chunks, after, key=_first) - 1), None):
            yield from chunk[bisect.bisect_right(chunk, after) :]


@lru_cache(256)  # most marks have one of a few parents, and a restart files them all
def _list_buckets(path: tuple[str, ...]) -> tuple[int, ...]:
    if not path:
        return (_find_bucket(path),)
    path = path[:DEPTH_MAX]
    above, own = _list_buckets(path[:-1]), _find_bucket(path)
    return above if own in above else (*above, own)


def _find_bucket(prefix: tuple[str, ...]) -> int:
    return zlib.crc32("\0".join(prefix).encode()) % BUCKETS  # `hash` would make pages differ between processes
