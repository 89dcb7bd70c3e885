"""Queues in the order of claim numbers."""

from collections import OrderedDict
from collections.abc import Container, Iterator, MutableMapping
from typing import NamedTuple

from .sorted_set import SortedSet


class Shortlist(NamedTuple):
    """What `PassedOver` remembers about a long queue, so that it skips each absent waiter only once."""

    numbers: SortedSet  # all the other waiters, and some that have since left or been passed over
    newest: int  # the last claim of the queue at that time
    generation: int
    rejoined: int  # how many of that generation's returns it includes


class AppendQueue[V](OrderedDict[int, V]):
    """A queue that claims join only at its end."""

    shortlist: Shortlist | None = None

    def members(self) -> Container[int]:
        return self


class SortedQueue[V](MutableMapping[int, V]):
    """A slower queue, to which an earlier claim can return."""

    __slots__ = ("_items", "_order", "shortlist")

    def __init__(self) -> None:
        self._items: dict[int, V] = {}
        self._order = SortedSet()
        self.shortlist: Shortlist | None = None

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[int]:
        return iter(self._order)

    def __reversed__(self) -> Iterator[int]:
        return reversed(self._order)

    def __getitem__(self, number: int) -> V:
        return self._items[number]

    def __setitem__(self, number: int, item: V) -> None:
        self._order.update([number])
        self._items[number] = item

    def __delitem__(self, number: int) -> None:
        del self._items[number]
        self._order.discard(number)

    def members(self) -> Container[int]:
        """Return a view whose lookups stay in C."""
        return self._items

    @staticmethod
    def accepting(number: int, queue: ClaimQueue[V]) -> ClaimQueue[V]:
        """Return a sorted queue, or a copy of it, that stays sorted when `number` is added."""
        if not (queue and isinstance(queue, AppendQueue) and number < next(reversed(queue))):
            return queue
        copy: SortedQueue[V] = SortedQueue()
        copy._items.update(queue)
        copy._order.update(list(queue))
        return copy


type ClaimQueue[V] = AppendQueue[V] | SortedQueue[V]
