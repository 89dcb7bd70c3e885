"""Deadlock detection: finds cycles in the wait-for graph of client tasks (or threads).

A task that acquires claims one at a time holds the earlier ones while it waits for the next. A single claim on several
resources cannot deadlock by itself, because it joins all of its queues atomically.

A cycle through a pool proves nothing, because another of its names may become free. The search then works out which
tasks can finish instead. Waiters that are passed over count as blockers, since nothing is checked when they return.

A claim is a request for a lease; it gets a fencing token when it is granted. Its `chain` is the ID of the task that
made it. An observer is a claim that waits for a path to become free without acquiring it. Only observers have a
`watermark`: the last token issued before they arrived.
"""

import itertools
from collections.abc import Iterable, Iterator

from .... import limits
from ....wire import versions
from ....wire.resources import Resource
from ....wire.results import ChainLink, DeadlockDetected
from ...context import Context
from ...quotas.size import STRING_HEADER_BYTES
from ...records import ClaimRecord
from ...tables.claims import Claims
from .cycles import ForwardSearch, rule_out_backward
from .graph import Task, WaitGraph


class DeadlockDetector:
    def __init__(self, context: Context, claims: Claims) -> None:
        self._context = context
        self._claims = claims

    def find(self, claim: ClaimRecord) -> DeadlockDetected | None:
        """Return the deadlock that would arise if this claim were queued, if any.

        The search is bounded, so very long cycles go undetected. Every node uses the same bound and therefore reaches
        the same verdict (P1 in docs/reference/guarantees.md).
        """
        claims = self._claims
        origin = (claim.session, claim.chain)
        oldest = itertools.islice(claims.by_task.get(origin, ()), limits.DEADLOCK_SEARCH_MAX)
        if not any(own.token and not self._is_ignored(own) for own in map(claims.by_number.__getitem__, oldest)):
            return None  # nobody can be waiting for a task that holds nothing
        if rule_out_backward(claims, claim):
            return None
        predecessors: dict[int, int] = {}
        visited: dict[tuple[int, int], None] = {}
        stack = [claim]
        budget = limits.DEADLOCK_SEARCH_MAX
        while stack and budget >= 0:
            waiter = stack.pop()
            if waiter.pool:
                return None if ForwardSearch(claims, claim).rule_out() else self._find_with_pools(claim)
            blockers, cost = self._select_blockers(waiter, self._conflicts(waiter, waiter.resources), budget)
            budget -= cost
            for blocker in blockers:
                number, task = blocker.claim, (blocker.session, blocker.chain)
                if task in visited:
                    continue
                visited[task] = None
                predecessors[number] = waiter.claim
                if task == origin:
                    return self._describe_cycle(_walk_back(number, claim.claim, predecessors))
                newest_first = reversed(claims.by_task.get(task, {}))  # a task blocks on its newest claim
                for other in itertools.islice(newest_first, max(0, budget)):
                    other_claim = claims.by_number[other]
                    budget -= 1 if other_claim.token else len(other_claim.resources)
                    if not other_claim.token and not self._is_ignored(other_claim):
                        if other != number:
                            predecessors[other] = number
                        stack.append(other_claim)
        return None

    def _find_with_pools(self, claim: ClaimRecord) -> DeadlockDetected | None:
        """Build the graph of what a claim waits for. A task that the budget does not reach is assumed to finish."""
        claims, origin = self._claims, (claim.session, claim.chain)
        graph, budget = WaitGraph(), limits.POOL_DEADLOCK_SEARCH_MAX
        visited: dict[Task, None] = {origin: None}
        waiters = [claim]
        for waiter in waiters:  # it grows meanwhile
            for count, conflicts_by_name in self._list_needs(waiter):
                choices = []
                for conflicts in conflicts_by_name:
                    blockers, cost = self._select_blockers(waiter, conflicts, budget)
                    if (budget := budget - max(1, cost)) < 0:
                        return self._report(graph, origin)
                    choices.append({(item.session, item.chain): item.claim for item in blockers})
                graph.add_need((waiter.session, waiter.chain), count, choices)
                for task in itertools.filterfalse(visited.__contains__, itertools.chain.from_iterable(choices)):
                    visited[task] = None
                    numbers = itertools.islice(reversed(claims.by_task.get(task, {})), budget)
                    newest = [claims.by_number[number] for number in numbers]
                    budget -= len(newest)
                    waiters += [other for other in newest if not other.token and not self._is_ignored(other)]
        return self._report(graph, origin)

    def _report(self, graph: WaitGraph, origin: Task) -> DeadlockDetected | None:
        cycle = graph.find_deadlock(origin)
        return self._describe_cycle(cycle) if cycle else None

    def _list_needs(self, waiter: ClaimRecord) -> Iterator[tuple[int, Iterable[Iterable[int]]]]:
        """Yield groups of conflicts, with how many of the groups must clear for a waiter to be granted."""
        if waiter.pool:
            yield 1, [self._claims.ensure_queues(waiter.namespace).ahead_in_pool(waiter.claim, waiter.pool)]
            names = self._claims.pools.names_of(waiter)
            yield len(waiter.resources), (self._conflicts(waiter, (name,)) for name in names)
        else:
            yield 1, [self._conflicts(waiter, waiter.resources)]

    def _conflicts(self, waiter: ClaimRecord, resources: tuple[Resource, ...]) -> Iterator[int]:
        queues = self._claims.ensure_queues(waiter.namespace)
        for resource in resources:
            yield from queues.conflicts(waiter.claim, resource, waiter.pool)

    def _select_blockers(
        self, waiter: ClaimRecord, conflicts: Iterable[int], budget: int
    ) -> tuple[list[ClaimRecord], int]:
        """Return the conflicts that only their own tasks can end, in order, and the number of items examined.

        Beyond `budget` items, none is returned, because a partial result could differ between replicas (P1).
        """
        items = list(itertools.islice(conflicts, budget + 1))
        numbers = sorted(dict.fromkeys(items)) if len(items) <= budget else []
        return [
            blocker
            for blocker in filter(None, map(self._claims.by_number.get, numbers))
            if blocker.chain
            and not self._is_ignored(blocker)
            and (not waiter.is_observer or _is_waiting_for(waiter, blocker))
        ], len(items)

    def _is_ignored(self, claim: ClaimRecord) -> bool:
        """Return whether a sweep will end a claim whatever its task does, so that it cannot be part of a deadlock."""
        claims, version = self._claims, self._context.header.version
        return bool(claims.sweeps) and version >= versions.DEADLOCKS_IGNORE_DOOMED and claims.is_doomed(claim)

    def _describe_cycle(self, last_first: Iterable[int]) -> DeadlockDetected:
        """List the grants among the claims of a cycle, truncated to fit in a response."""
        links: list[ChainLink] = []
        size = omitted = 0
        for number in last_first:
            claim = self._claims.by_number[number]
            if claim.token or not links:
                link = ChainLink(claim.holder, claim.namespace, claim.resources[0].path, claim.token)
                names = (link.holder, link.namespace, *link.path)
                size += sum(len(name.encode()) + STRING_HEADER_BYTES for name in names)
                if not links or (size <= limits.DEADLOCK_BYTES_MAX and len(links) < limits.DEADLOCK_LINKS_MAX):
                    links.append(link)
                else:
                    omitted += 1
        return DeadlockDetected(tuple(reversed(links)), omitted)


def _walk_back(number: int, first: int, predecessors: dict[int, int]) -> Iterator[int]:
    while number != first:
        yield number
        number = predecessors[number]


def _is_waiting_for(observer: ClaimRecord, other: ClaimRecord) -> bool:
    """Return whether the observer is waiting for `other`, a grant that either predates it or is below its path."""
    path = observer.resources[0].path
    is_below = any(len(r.path) > len(path) and r.path[: len(path)] == path for r in other.resources)
    return other.token > 0 and (is_below or other.token <= observer.watermark)
