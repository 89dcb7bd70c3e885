"""Queues in the order of claim numbers, to which an earlier claim can return."""

from collections import OrderedDict
from collections.abc import Iterator, MutableMapping
from typing import TypeVar

from .sorted_set import SortedSet

V = TypeVar("V")


class SortedQueue(MutableMapping[int, V]):
    """Iterates in ascending order of its keys. It is slower than an `OrderedDict`, which only serves for appending."""

    __slots__ = ("_items", "_order")

    def __init__(self) -> None:
        self._items: dict[int, V] = {}
        self._order = SortedSet()

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[int]:
        return iter(self._order)

    def __getitem__(self, number: int) -> V:
        return self._items[number]

    def __setitem__(self, number: int, item: V) -> None:
        self._order.update([number])
        self._items[number] = item

    def __delitem__(self, number: int) -> None:
        del self._items[number]
        self._order.discard(number)

    @staticmethod
    def accepting(number: int, queue: MutableMapping[int, V]) -> MutableMapping[int, V]:
        """Return a sorted queue, or a copy of it, that stays sorted when `number` is added."""
        if not (queue and isinstance(queue, OrderedDict) and number < next(reversed(queue))):
            return queue
        copy: SortedQueue[V] = SortedQueue()
        copy._items.update(queue)
        copy._order.update(list(queue))
        return copy
