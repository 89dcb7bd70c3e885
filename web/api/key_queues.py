"""Knows which claims with an idempotency key are waiting in this process, so that the later ones need not ask."""

from collections import OrderedDict
from collections.abc import Hashable
from itertools import count

from .requests import AcquireParams


class KeyQueues:
    """The waiters for each path, in the order in which the service queued them."""

    def __init__(self) -> None:
        # A plain dict would take ever longer to find its first item while a long queue drains.
        self._queues: dict[tuple[str, tuple[str, ...]], OrderedDict[Hashable, int]] = {}
        self._places = count()

    def add(self, waiter: Hashable, params: AcquireParams) -> None:
        """Put a waiter last. It may have been queued before, in a session that has ended."""
        self.remove(waiter, params)
        place = next(self._places)
        for resource in params.resources:
            self._queues.setdefault((params.namespace, resource.path), OrderedDict())[waiter] = place

    def remove(self, waiter: Hashable, params: AcquireParams) -> None:
        for resource in params.resources:
            if (queue := self._queues.get(name := (params.namespace, resource.path))) is not None:
                queue.pop(waiter, None)
                if not queue:
                    del self._queues[name]

    def has_earlier(self, waiter: Hashable, params: AcquireParams) -> bool:
        """Return whether an earlier waiter wants one of this waiter's paths, or a path above one."""
        for resource in params.resources:
            if (place := self._queues.get((params.namespace, resource.path), OrderedDict()).get(waiter)) is None:
                return False
            for depth in range(len(resource.path) + 1):
                queue = self._queues.get((params.namespace, resource.path[:depth]))
                if queue and next(iter(queue.values())) < place:
                    return True
        return False
