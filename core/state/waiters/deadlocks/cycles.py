"""Two cheap proofs that a new waiter closes no cycle, which spare `detector` its full search in nearly every case.

Both may see a dependency where there is none, but never overlook one. So they change no result, and it does not matter
that replicas can give up at different points (P1).
"""

from collections.abc import Iterable, Iterator
from itertools import chain, filterfalse, islice
from typing import Final

from ....wire.resources import Resource
from ...records import ClaimRecord
from ...tables.claims import Claims
from .graph import Task

BACKWARD_STEPS_MAX: Final = 100
"""Few tasks normally wait for one task. If more do, following them all can cost more than the full search."""

FORWARD_STEPS_MAX: Final = 10_000
"""As many as the full search takes, so that giving up at most doubles its cost. That covers about 3,000 waiters."""


def rule_out_backward(claims: Claims, claim: ClaimRecord) -> bool:
    """Follow those who wait for a claim's task. There is no cycle if none of them, nor that task, is in its way."""
    tasks, budget = [(claim.session, claim.chain)], BACKWARD_STEPS_MAX
    paths: dict[tuple[str, ...], None] = {}  # what those tasks hold or await
    for task in tasks:  # it grows meanwhile
        for own in map(claims.by_number.__getitem__, claims.by_task.get(task, ())):
            for name in claims.pools.names_of(own):
                behind = claims.queues[own.namespace].waiters_behind(0 if own.token else own.claim, name)
                waiters = list(map(claims.by_number.get, islice(behind, budget)))
                if (budget := budget - 1 - len(waiters)) < 0:
                    return False
                if own.namespace == claim.namespace:
                    paths[name.path] = None
                found = {(waiter.session, waiter.chain): None for waiter in waiters if waiter and waiter.chain}
                tasks += [other for other in found if other not in tasks]
    return not _overlaps(paths, claims.pools.names_of(claim))


def _overlaps(paths: dict[tuple[str, ...], None], names: tuple[Resource, ...]) -> bool:
    prefixes = {path[:depth]: None for path in paths for depth in range(len(path) + 1)}
    depths = dict.fromkeys(map(len, paths))
    return any(True for name in names for depth in depths if name.path in prefixes or name.path[:depth] in paths)


class ForwardSearch:
    """Follows what a claim waits for. There is no cycle if that never leads to its own task.

    Of the waiters that want the same names, only the latest is followed, because whatever blocks the others blocks it
    too. That makes this search linear in the length of a queue, where the full one is quadratic.
    """

    def __init__(self, claims: Claims, claim: ClaimRecord) -> None:
        self._claims = claims
        self._claim = claim
        self._origin = claim.session, claim.chain
        self._budget = FORWARD_STEPS_MAX

    def rule_out(self) -> bool:
        visited: dict[Task, None] = {}
        followed: dict[object, int] = {}  # the latest waiter for each request
        waiters = [self._claim]
        while waiters and self._budget > 0:
            waiter = waiters.pop()
            if followed.get(request := _request_of(waiter), 0) > waiter.claim:
                continue
            followed[request] = waiter.claim
            tasks = dict.fromkeys(filterfalse(visited.__contains__, self._list_blockers(waiter)))
            if self._origin in tasks:
                return False
            visited |= tasks
            waiters += {_request_of(other): other for other in self._list_waiters(tasks)}.values()
        return self._budget > 0

    def _list_blockers(self, waiter: ClaimRecord) -> list[Task]:
        """Leave out the holders of a pool if enough of its names depend only on tasks that are running."""
        queues, missing = self._claims.queues[waiter.namespace], len(waiter.resources)
        ahead, others = self._list_tasks(queues.ahead_in_pool(waiter.claim, waiter.pool)), []
        for name in self._claims.pools.names_of(waiter):
            tasks = self._list_tasks(queues.conflicts(waiter.claim, name, waiter.pool))
            if not waiter.pool or self._origin in tasks or self._has_waiter(tasks):
                others += tasks
            elif not (missing := missing - 1):
                return ahead
        return ahead + others

    def _has_waiter(self, tasks: list[Task]) -> bool:
        return any(self._list_waiters([task]) for task in tasks)

    def _list_tasks(self, numbers: Iterable[int]) -> list[Task]:
        return [(claim.session, claim.chain) for claim in self._look_up(numbers) if claim.chain]

    def _list_waiters(self, tasks: Iterable[Task]) -> list[ClaimRecord]:
        numbers = chain.from_iterable(filter(None, map(self._claims.by_task.get, tasks)))
        return [claim for claim in self._look_up(numbers) if not claim.token]

    def _look_up(self, numbers: Iterable[int]) -> Iterator[ClaimRecord]:
        """Yield claims in the order of their arrival. The result is complete only if some budget remains."""
        items = sorted(islice(numbers, max(0, self._budget)))
        self._budget -= 1 + len(items)
        return filter(None, map(self._claims.by_number.get, items))


def _request_of(waiter: ClaimRecord) -> object:
    return (waiter.pool, len(waiter.resources)) if waiter.pool else (waiter.namespace, waiter.resources)
