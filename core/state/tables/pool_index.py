"""The claims of one namespace that wait for pools, by name.

Each of them is in the queue of every name of its pool. Only the pool is indexed, so that adding or serving a waiter
costs the same however many there are. `Queues` combines this with the holders and the other waiters.
"""

import heapq
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from operator import attrgetter, is_not

from ...wire.codec import INT_MAX
from ...wire.resources import Resource
from ..containers.sorted_queue import AppendQueue
from ..records import PoolRecord

Path = tuple[str, ...]


class _Line:
    """The pools that want a path, or something below it."""

    __slots__ = ("heap", "pools")

    def __init__(self) -> None:
        self.pools: dict[int, _Pool] = {}
        self.heap: list[tuple[int, int]] = []  # a lower bound on each pool's first waiter, and the pool's number

    def first(self) -> int:
        """Return the next waiter. The heap is corrected only here, so that a grant need not visit every name."""
        while True:
            bound, number = self.heap[0]
            if (pool := self.pools.get(number)) is None:
                heapq.heappop(self.heap)
            elif bound == pool.first:
                return bound
            else:
                pool.bound_max = pool.first
                heapq.heapreplace(self.heap, (pool.first, number))

    def reset_bound(self, number: int) -> None:
        heapq.heappush(self.heap, (0, number))
        if len(self.heap) > 2 * len(self.pools):
            self.heap = [(0, number) for number in sorted(self.pools)]


class _Name(_Line):
    __slots__ = ("is_locked", "resource")

    def __init__(self, resource: Resource, *, is_locked: bool) -> None:
        super().__init__()
        self.resource = resource
        self.is_locked = is_locked  # whether a writer holds this exact name


class _Ancestor(_Line):
    __slots__ = ("names",)

    def __init__(self) -> None:
        super().__init__()
        self.names: dict[_Name, None] = {}


class _Pool:
    __slots__ = ("bound_max", "first", "lines", "names", "waiters")

    def __init__(self) -> None:
        self.names: list[_Name] = []
        self.lines: dict[_Line, None] = {}  # those of its names and of their ancestors
        self.waiters: AppendQueue[None] = AppendQueue()
        self.first = INT_MAX  # the earliest waiter that is not passed over
        self.bound_max = INT_MAX + 1  # every line has a bound for this pool that is no higher


class PoolIndex:
    def __init__(self, head: Callable[[AppendQueue[None]], int]) -> None:
        self._head = head
        self._pools: dict[int, _Pool] = {}
        self._names: dict[Path, _Name] = {}
        self._ancestors: dict[Path, _Ancestor] = {}

    def is_empty(self) -> bool:
        return not self._pools

    # --- updates -----------------------------------------------------------------------------------------------------

    def add(self, claim: int, record: PoolRecord, is_locked: Callable[[Path], bool]) -> None:
        pool = self._pools.get(record.number) or self._add_pool(record, is_locked)
        pool.waiters[claim] = None
        self.refresh(record.number)

    def refresh(self, number: int) -> None:
        pool = self._pools[number]
        pool.first = self._head(pool.waiters)
        if pool.first < pool.bound_max:
            pool.bound_max = 0
            for line in pool.lines:
                line.reset_bound(number)

    def remove(self, claim: int, number: int) -> None:
        pool = self._pools[number]
        del pool.waiters[claim]
        pool.first = self._head(pool.waiters)
        if not pool.waiters:
            self._remove_pool(number)

    def set_locked(self, path: Path, *, is_locked: bool) -> None:
        if (name := self._names.get(path)) is not None:
            name.is_locked = is_locked

    def _add_pool(self, record: PoolRecord, is_locked: Callable[[Path], bool]) -> _Pool:
        pool = self._pools[record.number] = _Pool()
        for resource in record.resources:
            path = resource.path
            if (name := self._names.get(path)) is None:
                name = self._names[path] = _Name(resource, is_locked=is_locked(path))
            pool.names.append(name)
            pool.lines[name] = None
            for depth in range(len(path)):
                if (ancestor := self._ancestors.get(path[:depth])) is None:
                    ancestor = self._ancestors[path[:depth]] = _Ancestor()
                ancestor.names[name] = pool.lines[ancestor] = None
        for line in pool.lines:
            line.pools[record.number] = pool
        return pool

    def _remove_pool(self, number: int) -> None:
        pool = self._pools.pop(number)
        for line in pool.lines:
            del line.pools[number]
        for name in pool.names:
            if not name.pools:
                del self._names[path := name.resource.path]
                for depth in range(len(path)):
                    del (names := self._ancestors[path[:depth]].names)[name]
                    if not names:
                        del self._ancestors[path[:depth]]

    # --- queries -----------------------------------------------------------------------------------------------------

    def waiters_of(self, number: int) -> Iterator[int]:
        """Yield the waiters of a pool in order."""
        return iter(self._pools[number].waiters if number in self._pools else ())

    def first_of(self, number: int) -> int:
        return self._pools[number].first if number in self._pools else INT_MAX

    def list_unlocked(self, number: int) -> tuple[Resource, ...]:
        return tuple([name.resource for name in self._pools[number].names if not name.is_locked])

    def first_overlapping(self, path: Path) -> int:
        """Return the earliest claim that waits for a name on, above or below a path, or `INT_MAX`."""
        return min([line.first() for line in self._find_lines(path)], default=INT_MAX)

    def first_on(self, path: Path) -> int:
        return self._names[path].first() if path in self._names else INT_MAX

    def heads(self, path: Path, before: int) -> Iterator[tuple[int, Resource]]:
        """Yield the unlocked names that overlap a path, with their first waiters.

        The names below it are skipped unless one has a waiter that precedes claim `before`.
        """
        for line in self._find_lines(path):
            names = (line,) if isinstance(line, _Name) else line.names if line.first() < before else ()
            yield from [(name.first(), name.resource) for name in names if not name.is_locked]

    def queues_on(self, path: Path) -> Iterator[AppendQueue[None]]:
        """Yield the waiters of each pool that has this exact name. The order of the pools differs between replicas."""
        if (name := self._names.get(path)) is not None:
            yield from (pool.waiters for pool in name.pools.values())

    def queues_overlapping(self, path: Path, skipped_pool: int = 0) -> Iterator[AppendQueue[None]]:
        """Like `queues_on`, for the names above and below too. A pool may be yielded more than once."""
        pools = chain.from_iterable([line.pools.values() for line in self._find_lines(path)])
        return map(attrgetter("waiters"), filter(partial(is_not, self._pools.get(skipped_pool)), pools))

    def _find_lines(self, path: Path) -> Iterator[_Name | _Ancestor]:
        for depth in range(len(path) + 1):
            if (name := self._names.get(prefix := path[:depth])) is not None:
                yield name
            if prefix not in self._ancestors:
                return
        yield self._ancestors[path]
