"""Deadlock detection: finds cycles in the wait-for graph of client tasks (or threads).

A task that acquires claims one at a time holds the earlier ones while it waits for the next. A single claim on several
resources cannot deadlock by itself, because it joins all of its queues atomically.

A claim is a request for a lease; it gets a fencing token when it is granted. Its `chain` is the ID of the task that
made it. An observer is a claim that waits for a path to become free without acquiring it. Only observers have a
`watermark`: the last token issued before they arrived.
"""

import itertools

from .. import limits
from ..wire import versions
from ..wire.results import ChainLink, DeadlockDetected
from .claims import Claims
from .context import Context
from .records import ClaimRecord
from .size import STRING_HEADER_BYTES


class DeadlockDetector:
    def __init__(self, context: Context, claims: Claims) -> None:
        self._context = context
        self._claims = claims

    def find(self, claim: ClaimRecord) -> DeadlockDetected | None:
        """Return the deadlock that would arise if this claim were queued, if any.

        The search is bounded, so very long cycles go undetected. Every node uses the same bound and therefore reaches
        the same verdict (P1 in docs/guarantees.md).
        """
        claims = self._claims
        origin = (claim.session, claim.chain)
        oldest = itertools.islice(claims.by_task.get(origin, ()), limits.DEADLOCK_SEARCH_MAX)
        if not any(own.token and not self._is_ignored(own) for own in map(claims.by_number.__getitem__, oldest)):
            return None  # nobody can be waiting for a task that holds nothing
        predecessors: dict[int, int] = {}
        visited: dict[tuple[int, int], None] = {}
        stack = [claim]
        budget = limits.DEADLOCK_SEARCH_MAX
        while stack and budget >= 0:
            waiter = stack.pop()
            blockers, cost = claims.ensure_queues(waiter.namespace).blockers(waiter.claim, waiter.resources, budget)
            budget -= cost
            for number in blockers:
                blocker = claims.by_number.get(number)
                if blocker is None or not blocker.chain or self._is_ignored(blocker):
                    continue
                task = (blocker.session, blocker.chain)
                if task in visited or (waiter.watermark and not _is_waiting_for(waiter, blocker)):
                    continue
                visited[task] = None
                predecessors[number] = waiter.claim
                if task == origin:
                    return self._describe_cycle(number, claim.claim, predecessors)
                newest_first = reversed(claims.by_task.get(task, {}))  # a task blocks on its newest claim
                for other in itertools.islice(newest_first, max(0, budget)):
                    other_claim = claims.by_number[other]
                    budget -= 1 if other_claim.token else len(other_claim.resources)
                    if not other_claim.token and not self._is_ignored(other_claim):
                        if other != number:
                            predecessors[other] = number
                        stack.append(other_claim)
        return None

    def _is_ignored(self, claim: ClaimRecord) -> bool:
        """Return whether a sweep will end a claim whatever its task does, so that it cannot be part of a deadlock."""
        claims, version = self._claims, self._context.header.version
        return bool(claims.sweeps) and version >= versions.DEADLOCKS_IGNORE_DOOMED and claims.is_doomed(claim)

    def _describe_cycle(self, last: int, first: int, predecessors: dict[int, int]) -> DeadlockDetected:
        """Walk back from `last` to `first` and list the grants along the way, truncated to fit in a response."""
        links: list[ChainLink] = []
        number, size, omitted = last, 0, 0
        while number != first:
            claim = self._claims.by_number[number]
            if claim.token or not links:
                link = ChainLink(claim.holder, claim.namespace, claim.resources[0].path, claim.token)
                names = (link.holder, link.namespace, *link.path)
                size += sum(len(name.encode()) + STRING_HEADER_BYTES for name in names)
                if not links or (size <= limits.DEADLOCK_BYTES_MAX and len(links) < limits.DEADLOCK_LINKS_MAX):
                    links.append(link)
                else:
                    omitted += 1
            number = predecessors[number]
        return DeadlockDetected(tuple(reversed(links)), omitted)


def _is_waiting_for(observer: ClaimRecord, other: ClaimRecord) -> bool:
    """Return whether the observer is waiting for `other`, a grant that either predates it or is below its path."""
    path = observer.resources[0].path
    is_below = any(len(r.path) > len(path) and r.path[: len(path)] == path for r in other.resources)
    return other.token > 0 and (is_below or other.token <= observer.watermark)
