"""Limits the commands in flight that search the state, so that no entry is full of them (P10).

A search cannot be cut short without changing its result, so it must wait before it enters the log. Only the later
claims and searches of its own connection wait with it (P7). Connections take turns.
"""

from collections import deque
from collections.abc import Iterable

from .. import limits
from ..wire.commands import Claim, ClaimAny, Operation
from ..wire.traits import is_search


def estimate_work(operation: Operation, *, may_meet_pool: bool) -> int:
    """Return a command's share of `SEARCH_WORK_MAX`. A search for a deadlock is short unless it meets a pool."""
    if not is_search(operation):
        return 0
    return 1 if type(operation) is Claim and not may_meet_pool else limits.LONG_SEARCH_WORK


class SearchPacer:
    def __init__(self) -> None:
        self.held: dict[int, Operation] = {}  # by tag
        self.queues: dict[bytes, deque[int]] = {}  # the same tags by connection identity, in the order of their turns
        self.in_flight: dict[int, int] = {}  # the work of each, by tag
        self.has_tasks_at_pools = True
        """See `Applied`. A new leader assumes so until it has applied an entry."""
        self._pool_waits: dict[int, None] = {}  # the tags in flight that may make it true
        self._work = 0

    def hold(self, identity: bytes, tag: int, operation: Operation) -> None:
        self.held[tag] = operation
        self.queues.setdefault(identity, deque()).append(tag)

    def remove(self, identity: bytes) -> list[tuple[int, Operation]]:
        """Remove and return the commands that are held for a connection."""
        return [(tag, self.held.pop(tag)) for tag in self.queues.pop(identity, ())]

    def finish(self, applied_tags: Iterable[int]) -> None:
        for tag in applied_tags:
            self._work -= self.in_flight.pop(tag, 0)
            self._pool_waits.pop(tag, None)

    def release(self) -> list[tuple[int, Operation]]:
        """Return the commands to submit now, with their tags."""
        released = []
        while self.queues:
            identity, queue = next(iter(self.queues.items()))
            tag, may_meet_pool = queue[0], self.has_tasks_at_pools or bool(self._pool_waits)
            if work := estimate_work(self.held[tag], may_meet_pool=may_meet_pool):
                if self.in_flight and self._work + work > limits.SEARCH_WORK_MAX:
                    break
                self.in_flight[tag] = work
                self._work += work
                if type(self.held[tag]) is ClaimAny:
                    self._pool_waits[tag] = None
            released.append((queue.popleft(), self.held.pop(tag)))
            del self.queues[identity]
            if queue:
                self.queues[identity] = queue
        return released
