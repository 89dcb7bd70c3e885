"""A sorted set of integers in which no operation stalls a node, even with a million members (P10)."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Final

CHUNK_SIZE: Final = 1024
"""The members are kept in chunks, because a change to one list of a million would move megabytes."""

_last: Final = itemgetter(-1)


class SortedSet:
    __slots__ = ("_chunks",)

    def __init__(self) -> None:
        self._chunks: list[list[int]] = []  # none is empty

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._chunks)

    def __reversed__(self) -> Iterator[int]:
        return chain.from_iterable(map(reversed, reversed(self._chunks)))

    def first(self) -> int | None:
        return self._chunks[0][0] if self._chunks else None

    def after(self, number: int) -> Iterator[int]:
        """Yield the members above `number` in ascending order. The set must not change meanwhile."""
        for chunk in islice(self._chunks, bisect_right(self._chunks, number, key=_last), None):
            yield from chunk[bisect_right(chunk, number) :]

    def update(self, numbers: list[int]) -> None:
        """Add one or more distinct numbers, in ascending order. Most come last, since tokens and time only advance."""
        chunks, start = self._chunks, 0
        if chunks:
            if (last := chunks[-1])[-1] < numbers[0] and len(last) + len(numbers) <= CHUNK_SIZE:
                last += numbers
                return
            start = bisect_right(numbers, chunks[-1][-1])
            for number in numbers[:start]:
                self._insert(number)
            room = max(0, CHUNK_SIZE - len(chunks[-1]))
            chunks[-1] += numbers[start : start + room]
            start += room
        while start < len(numbers):
            chunks.append(numbers[start : start + CHUNK_SIZE])
            start += CHUNK_SIZE

    def _insert(self, number: int) -> None:
        chunks = self._chunks
        chunk = chunks[index := bisect_left(chunks, number, key=_last)]
        if chunk[position := bisect_left(chunk, number)] != number:
            chunk.insert(position, number)
            if len(chunk) >= 2 * CHUNK_SIZE:
                chunks[index : index + 1] = chunk[:CHUNK_SIZE], chunk[CHUNK_SIZE:]

    def discard(self, number: int) -> None:
        chunks = self._chunks
        if (index := bisect_left(chunks, number, key=_last)) == len(chunks):
            return
        chunk = chunks[index]
        if chunk[position := bisect_left(chunk, number)] == number:
            del chunk[position]
            if not chunk:
                del chunks[index]
