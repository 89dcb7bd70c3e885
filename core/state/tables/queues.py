"""The wait queues of a namespace: a trie of paths that determines which claims block each other.

A claim is granted when no held claim conflicts with it (P3) and no earlier overlapping claim is still waiting (P7).
The design follows Locktopus. As in YDB, the head of a queue blocks everything behind it. Each claim is counted at
every prefix of its paths, so a check costs one step per path segment, regardless of the number of claims. Claims are
identified by their numbers, which increase in arrival order.

A claim is a request for a lease on one or more paths. An observer is a claim that waits for a path to become free
without acquiring it; its watermark is the last fencing token issued before it arrived.

The waiters of pools are kept beside the trie, in a `PoolIndex`, and block others as if they were in it. A waiter that
is passed over stays in its queues, and counts in every answer except whose turn it is, and who is ahead.

Labels such as P3 refer to docs/reference/guarantees.md.
"""

import heapq
import itertools
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from ... import limits
from ...wire.codec import INT_MAX
from ...wire.resources import ALL_UNITS, COUNT, OBSERVE, READ, WRITE, Resource
from ..containers.sorted_queue import AppendQueue
from ..records import PoolRecord
from .passed_over import PassedOver
from .pool_index import PoolIndex

ResourceByClaim = OrderedDict[int, Resource]

NO_BLOCKER = 0
"""Placeholder for an item that was examined but does not block. No claim has this number."""

_EMPTY: Final[Any] = OrderedDict()
"""Shared empty dict, replaced before the first insertion. This saves allocations, since most paths are uncontended."""

_PATHS_PER_BATCH: Final = 2_000
"""How many paths `copy_overlapping` visits at a time, which takes about a millisecond."""

_NOBODY, _READERS, _WRITERS = range(3)
"""The demand for a path: who is waiting for it. Waiting readers conflict with the holders that are not readers. Any
other waiter counts as a writer, and conflicts with all holders."""


class _Node:
    """One path in the trie. The `below_*` fields cover its descendants only.

    Nodes have no parent pointer, which avoids reference cycles. Unused nodes are therefore freed immediately, and a
    large trie does not depend on the cyclic garbage collector, which pauses every thread.
    """

    __slots__ = (
        "active",
        "below_held",
        "below_observers",
        "below_shared",
        "below_waiting",
        "below_writers",
        "children",
        "claim_limits",
        "held",
        "limited_held",
        "observers",
        "segment",
        "shared",
        "units",
        "waiting",
        "writers",
    )

    def __init__(self, segment: str) -> None:
        self.segment = segment
        self.children: dict[str, _Node] = {}
        self.active: dict[str, _Node] = _EMPTY  # children with waiters or observers in their subtree
        self.held: ResourceByClaim = OrderedDict()
        self.waiting: AppendQueue[Resource] = _EMPTY
        self.observers: ResourceByClaim = _EMPTY
        self.units = 0  # units held by READ and COUNT claims
        self.shared = 0  # number of readers in `held`
        self.writers = 0  # number of claims in `waiting` that are not readers
        self.claim_limits: dict[int, int] = {}  # the semaphore limit that each claim specified (all are equal)
        self.limited_held = 0  # number of holders that specified a limit
        self.below_held = 0
        self.below_shared = 0
        self.below_observers = 0
        self.below_writers = 0
        self.below_waiting: AppendQueue[int] = _EMPTY  # how many descendants each claim is waiting for


NodePath = list[_Node]
"""The nodes from the root down to a path, inclusive."""


class Queues:
    """The holders, waiters and observers in one namespace."""

    def __init__(self, passed_over: PassedOver | None = None) -> None:
        self.limits: dict[tuple[str, ...], int] = {}
        """The limits of persistent semaphores, by path."""
        self._passed_over = passed_over or PassedOver()
        self._head = self._passed_over.head
        self._pools: PoolIndex | None = None
        self._root = _Node("")
        self.observer_count = 0

    # --- updates -----------------------------------------------------------------------------------------------------

    def enqueue(self, claim: int, resources: tuple[Resource, ...]) -> None:
        """Append a claim to the queue of each of its resources."""
        for resource in resources:
            *ancestors, node = nodes = self._ensure_nodes(resource.path)
            node.waiting = node.waiting or AppendQueue()
            node.waiting[claim] = resource
            _count_waiting(nodes, resource, 1)
            if resource.limit:
                node.claim_limits[claim] = resource.limit
            for ancestor in ancestors:
                ancestor.below_waiting = ancestor.below_waiting or AppendQueue()
                ancestor.below_waiting[claim] = ancestor.below_waiting.get(claim, 0) + 1
            _mark_active(nodes)

    def join_pool(self, claim: int, pool: PoolRecord) -> None:
        self._pools = self._pools or PoolIndex(self._head)
        self._pools.add(claim, pool, self.is_locked)

    def leave_pool(self, claim: int, pool: int) -> None:
        assert self._pools is not None
        self._pools.remove(claim, pool)
        if self._pools.is_empty():
            self._pools = None

    def refresh_pool(self, pool: int) -> None:
        """Find a pool's first waiter again, after some have been passed over or have returned."""
        assert self._pools is not None
        self._pools.refresh(pool)

    def dequeue(self, claim: int, resources: tuple[Resource, ...]) -> None:
        """Remove a waiting claim from all of its queues."""
        for resource in resources:
            nodes = self._ensure_nodes(resource.path)
            _stop_waiting(nodes, claim)
            nodes[-1].claim_limits.pop(claim, None)
            _prune(nodes)

    def hold(self, claim: int, resources: tuple[Resource, ...], *, waited: bool) -> None:
        """Mark resources as held by a claim. If it `waited`, also remove it from their queues."""
        for resource in resources:
            nodes = self._ensure_nodes(resource.path)
            if waited:
                _stop_waiting(nodes, claim)
            node = nodes[-1]
            node.held[claim] = resource
            _count_held(nodes, resource, 1)
            if self._pools is not None:
                self._pools.set_locked(resource.path, is_locked=_is_locked(node))
            if resource.limit:
                node.claim_limits[claim] = resource.limit
                node.limited_held += 1

    def close(self, claim: int) -> None:
        """Block the entire namespace until `claim` is released, even if the root already has holders."""
        self.hold(claim, (Resource((), WRITE),), waited=False)
        self._root.held.move_to_end(claim, last=False)  # the first holder's mode decides whether a path can be shared
        if self._pools is not None:
            self._pools.set_locked((), is_locked=True)

    def release(self, claim: int, resources: tuple[Resource, ...]) -> bool:
        """Release a claim's resources, and return whether any waiter or observer may be affected."""
        root = self._root
        affects_others = bool(root.waiting or root.observers)
        for resource in resources:
            nodes = self._ensure_nodes(resource.path)
            node = nodes[-1]
            del node.held[claim]
            _count_held(nodes, resource, -1)
            if self._pools is not None:
                self._pools.set_locked(resource.path, is_locked=_is_locked(node))
                affects_others = True
            if resource.limit:
                del node.claim_limits[claim]
                node.limited_held -= 1
            if root.active and (node is root or nodes[1].segment in root.active):
                affects_others = True
            _prune(nodes)
        return affects_others

    def observe(self, claim: int, path: tuple[str, ...]) -> None:
        """Add an observer. It never blocks other claims."""
        self.observer_count += 1
        *ancestors, node = nodes = self._ensure_nodes(path)
        node.observers = node.observers or OrderedDict()
        node.observers[claim] = Resource(path, OBSERVE)
        for ancestor in ancestors:
            ancestor.below_observers += 1
        _mark_active(nodes)

    def stop_observing(self, claim: int, path: tuple[str, ...]) -> None:
        self.observer_count -= 1
        *ancestors, node = nodes = self._ensure_nodes(path)
        del node.observers[claim]
        for ancestor in ancestors:
            ancestor.below_observers -= 1
        _unmark_active(nodes)
        _prune(nodes)

    def shrink(self, claim: int, old: Resource, new: Resource, *, held: bool) -> None:
        """Replace one of a claim's resources with a smaller one, keeping the claim's position."""
        nodes = self._ensure_nodes(old.path)
        node = nodes[-1]
        if held:
            _count_held(nodes, old, -1)
            _count_held(nodes, new, 1)
        else:
            _count_waiting(nodes, old, -1)
            _count_waiting(nodes, new, 1)
        entries = node.held if held else node.waiting
        entries[claim] = new
        if self._pools is not None:
            self._pools.set_locked(old.path, is_locked=_is_locked(node))

    # --- queries -----------------------------------------------------------------------------------------------------

    def is_empty(self) -> bool:
        root = self._root
        return not (root.children or root.held or root.waiting or root.observers or self._pools or self.limits)

    def is_ready(self, claim: int, resources: tuple[Resource, ...]) -> bool:
        """Return whether a claim can be granted now. The claim does not have to be queued."""
        for resource in resources:
            if not self._is_ready_on(claim, resource):
                return False
            if self._pools is not None and self._pools.first_overlapping(resource.path) < claim:
                return False
        return True

    def is_locked(self, path: tuple[str, ...]) -> bool:
        """Return whether a writer holds this exact path."""
        node = self._find(path)
        return node is not None and _is_locked(node)

    def has_pool(self, pool: int) -> bool:
        """Return whether a pool has any waiter, even one that is passed over."""
        return self._pools is not None and any(self._pools.waiters_of(pool))

    def first_in_pool(self, pool: int) -> int:
        """Return the earliest waiter of a pool that is not passed over, or `INT_MAX`."""
        return INT_MAX if self._pools is None else self._pools.first_of(pool)

    def list_open_names(self, claim: int, pool: int) -> tuple[Resource, ...]:
        """Return the names that a pool's waiter may get or keep from others. A writer or a waiter blocks the rest."""
        return self._pools.list_unlocked(pool) if self._pools is not None and claim <= self.first_in_pool(pool) else ()

    def is_free(self, path: tuple[str, ...], watermark: int, tokens: dict[int, int]) -> bool:
        """Return whether every grant on or above the path with a token up to `watermark` has ended.

        Any grant below the path makes this false, regardless of its token, because the trie does not track the oldest
        grant in a subtree. `tokens` maps claim numbers to tokens.
        """
        node = self._root
        for segment in path:
            if node.held and tokens[next(iter(node.held))] <= watermark:
                return False
            child = node.children.get(segment)
            if child is None:
                return True
            node = child
        if node.below_held:
            return False
        return not node.held or tokens[next(iter(node.held))] > watermark

    def capacity(self, path: tuple[str, ...]) -> tuple[int, bool]:
        """Return the limit of the semaphore on a path, and whether that semaphore is persistent."""
        limit = self.limits.get(path)
        if limit is not None:
            return limit, True
        node = self._find(path)
        return ALL_UNITS if node is None else _ephemeral_limit(node), False

    def units_held(self, path: tuple[str, ...]) -> int:
        node = self._find(path)
        return node.units if node is not None else 0

    def is_taken(self, path: tuple[str, ...]) -> bool:
        """Return whether this exact path has a holder, or a waiter that is not passed over."""
        node = self._find(path)
        if node is not None and (node.held or self._head(node.waiting) < INT_MAX):
            return True
        return self._pools is not None and self._pools.first_on(path) < INT_MAX

    def is_claimed(self, path: tuple[str, ...]) -> bool:
        """Return whether this exact path has a holder or a waiter."""
        return self.is_taken(path) or any(self.queues_on(path))

    def is_held(self, path: tuple[str, ...]) -> bool:
        """Return whether any overlapping path is held."""
        node = self._root
        for segment in path:
            if node.held:
                return True
            child = node.children.get(segment)
            if child is None:
                return False
            node = child
        return bool(node.held or node.below_held)

    def holders_on(self, path: tuple[str, ...]) -> list[int]:
        node = self._find(path)
        return [] if node is None else list(node.held)

    def claims_on(self, path: tuple[str, ...]) -> list[int]:
        """Return the holders of this exact path, followed by its waiters."""
        return [*self.holders_on(path), *sorted(itertools.chain.from_iterable(self.queues_on(path)))]

    def first_claims_on(self, path: tuple[str, ...], count: int) -> tuple[list[int], int]:
        """Return the first `count` items of `claims_on`, and their total number, without copying the rest."""
        node = self._find(path)
        held = () if node is None else node.held
        first = itertools.islice(itertools.chain(held, self._merge_waiters(path)), count)
        return list(first), len(held) + self.count_waiters(path)

    def queues_on(self, path: tuple[str, ...]) -> Iterator[Mapping[int, Any]]:
        """Yield all the waiters of this exact path, in several queues."""
        if (node := self._find(path)) is not None:
            yield node.waiting
        if self._pools is not None:
            yield from self._pools.queues_on(path)

    def count_waiters(self, path: tuple[str, ...]) -> int:
        """Return the number of claims waiting for this exact path."""
        return sum(map(len, self.queues_on(path)))

    def count_waiters_below(self, path: tuple[str, ...]) -> int:
        node = self._find(path)
        return 0 if node is None else len(node.below_waiting)

    def first_waiter(self, path: tuple[str, ...]) -> int:
        """Return the claim that is next for this exact path. If all are passed over, return any one of them."""
        node = self._find(path)
        first = min(
            INT_MAX if node is None else self._head(node.waiting),
            INT_MAX if self._pools is None else self._pools.first_on(path),
        )
        return first if first < INT_MAX else next(itertools.chain.from_iterable(self.queues_on(path)), INT_MAX)

    def claims_with_limit(self, path: tuple[str, ...]) -> Iterator[int]:
        """Yield the claims that keep the ephemeral semaphore on a path in existence."""
        if (node := self._find(path)) is not None:
            yield from node.claim_limits

    def waiters(self, path: tuple[str, ...]) -> Iterator[int]:
        """Yield the waiting claims that overlap the path, possibly more than once."""
        return itertools.chain.from_iterable(self._overlapping_queues(path))

    def waiters_behind(self, claim: int, resource: Resource) -> Iterator[int]:
        """Yield the later waiters and all the observers that overlap a resource, and `NO_BLOCKER` for each queue."""
        for queue in filter(None, self._overlapping_queues(resource.path)):
            yield NO_BLOCKER
            yield from itertools.takewhile(claim.__lt__, reversed(queue))
        for observers in self.observer_queues((resource,)):
            yield NO_BLOCKER
            yield from observers

    def max_units_requested(self, path: tuple[str, ...]) -> int:
        """Return the largest number of units that a single waiter on this path has requested."""
        return max((item.count for queue in self.queues_on(path) for item in queue.values() if item), default=0)

    def resolve_all_free(self, resource: Resource) -> Resource:
        """Convert a request for all free units to a specific count. The count is at least 1, even if none are free."""
        free_units = (resource.limit or self.limits[resource.path]) - self.units_held(resource.path)
        return Resource(resource.path, COUNT, max(1, free_units), resource.limit)

    def overlapping(self, path: tuple[str, ...]) -> Iterator[int]:
        """Yield all claims that overlap the path.

        Claims on the path itself come first, in the order in which they were or will be granted. A claim on several
        paths may be yielded more than once.
        """
        node: _Node | None = self._root
        ancestors: list[_Node] = []
        for segment in path:
            assert node is not None
            ancestors.append(node)
            node = node.children.get(segment)
            if node is None:
                break
        held, observers = ((), ()) if node is None else (node.held, node.observers)
        yield from itertools.chain(held, self._merge_waiters(path), observers)
        for ancestor in reversed(ancestors):
            yield from itertools.chain(ancestor.held, ancestor.waiting)
        if node is not None:
            yield from _claims_below(node)
        if self._pools is not None:
            yield from heapq.merge(*self._pools.queues_overlapping(path))

    def find_isolated(self, path: tuple[str, ...]) -> tuple[dict[int, Any], ...] | None:
        """Return the holders, waiters and observers of this exact path, unless other claims may overlap it."""
        node = self._find(path)
        if node is None or node.children or any(above.held or above.waiting for above in self._ancestors(path)):
            return None
        if self._pools is not None and any(self._pools.queues_overlapping(path)):
            return None
        return node.held, node.waiting, node.observers

    def copy_overlapping(self, path: tuple[str, ...]) -> Iterator[tuple[list[int], int]]:
        """Yield the claims of `overlapping` in batches, in no order, each with the number of paths visited for it.

        The queues may change between batches. A claim that overlaps the path throughout is never missed: the waiters
        are copied first, and a holder keeps its nodes in the trie.
        """
        nodes = [self._root]
        for segment in path:
            if (child := nodes[-1].children.get(segment)) is None:
                break
            nodes.append(child)
        queues: list[dict[int, Any]] = [queue for node in nodes for queue in (node.held, node.waiting)]
        pending: list[_Node] = []
        if len(nodes) > len(path):
            queues += nodes[-1].observers, nodes[-1].below_waiting
            pending += nodes[-1].children.values() if nodes[-1].below_held else ()
        if self._pools is not None:
            queues += self._pools.queues_overlapping(path)
        yield _copy_claims(queues), len(queues)
        while batch := pending[-_PATHS_PER_BATCH:]:
            del pending[-_PATHS_PER_BATCH:]
            for node in batch:
                if node.below_held:
                    pending += node.children.values()
            yield _copy_claims([node.held for node in batch]), len(batch)

    def count_ahead(self, claim: int, resources: tuple[Resource, ...], count_max: int) -> int:
        """Return the number of waiters ahead of a claim that are not passed over, capped at `count_max`."""
        overlapping = itertools.chain.from_iterable([self._overlapping_queues(item.path) for item in resources])
        return self._passed_over.count_ahead(claim, overlapping, count_max)

    def conflicts(self, claim: int, resource: Resource, own_pool: int = 0) -> Iterator[int]:
        """Yield the claims that block this one on a resource, and `NO_BLOCKER` for every other item examined.

        Their order can differ between replicas, so a partial result must not affect the state (P1). The waiters of
        `own_pool` are left to `ahead_in_pool`, because they are the same for all its names.
        """
        yield from self._conflicts(claim, resource)
        if self._pools is not None:
            for queue in self._pools.queues_overlapping(resource.path, own_pool):
                yield NO_BLOCKER
                yield from itertools.takewhile(claim.__gt__, queue)

    def ahead_in_pool(self, claim: int, pool: int) -> Iterable[int]:
        return () if self._pools is None else itertools.takewhile(claim.__gt__, self._pools.waiters_of(pool))

    def first_blocker(self, claim: int, resources: tuple[Resource, ...]) -> int:
        """Return one claim that blocks this one, or 0 if all blockers are below its paths.

        Descendants are skipped because their order can differ between replicas, and the result must be deterministic
        (P1).
        """
        for resource in resources:
            is_reader = resource.mode == READ
            node: _Node | None = self._root
            for segment in resource.path:
                assert node is not None
                for holder, held_resource in node.held.items() if not is_reader or _is_held_exclusively(node) else ():
                    if not (is_reader and held_resource.mode == READ):
                        return holder
                if self._head(node.waiting) < claim:
                    return self._head(node.waiting)
                node = node.children.get(segment)
                if node is None:
                    break
            if node is not None and node.held and not self._can_share(node, resource):
                return next(iter(node.held))
            if node is not None and self._head(node.waiting) < claim:
                return self._head(node.waiting)
            if self._pools is not None and (first := self._pools.first_overlapping(resource.path)) < claim:
                return first
        return 0

    # --- contention --------------------------------------------------------------------------------------------------

    def is_contended(self, resources: tuple[Resource, ...]) -> bool:
        """Return whether a waiting claim conflicts with any of these held resources."""
        for resource in resources:
            node, above = self._root, _NOBODY
            for segment in resource.path:
                node, above = node.children[segment], _demand_on(node, above)
            if self._demand(node, resource.path, above) > (_READERS if resource.mode == READ else _NOBODY):
                return True
            if self._pools is not None and any(self._pools.queues_overlapping(resource.path)):
                return True
        return False

    def newly_contended(self, resources: tuple[Resource, ...], budget: int) -> list[int]:
        """Return the holders of the resources that a claim about to be queued is the first to conflict with.

        At most `budget` items are examined. A partial result can differ between replicas, so it must not affect the
        state (P1).
        """
        if len(resources) == 1 and (node := self._find(resources[0].path)) is not None and node.writers:
            return []  # that waiter already conflicts with every holder on, above and below the path
        items = (holder for resource in resources for holder in self._newly_contended(resource))
        holders = dict.fromkeys(itertools.islice(items, budget))
        holders.pop(NO_BLOCKER, None)
        return sorted(holders)

    def _newly_contended(self, resource: Resource) -> Iterator[int]:
        node, above = self._root, _NOBODY
        demand = _READERS if resource.mode == READ else _WRITERS
        for depth, segment in enumerate(resource.path):
            if node.held:
                yield from _holders_between(node, self._demand(node, resource.path[:depth], above), demand)
            child = node.children.get(segment)
            if child is None:
                return
            node, above = child, _demand_on(node, above)
        own_demand = _WRITERS if resource.path in self.limits else demand
        yield from _holders_between(node, self._demand(node, resource.path, above), own_demand)
        yield from self._newly_contended_below(node, resource.path, _demand_on(node, above), demand)

    def _newly_contended_below(self, node: _Node, path: tuple[str, ...], above: int, demand: int) -> Iterator[int]:
        if above >= demand or node.below_held == (node.below_shared if demand == _READERS else 0):
            return
        for segment, child in node.children.items():
            child_path = (*path, segment)
            yield NO_BLOCKER
            yield from _holders_between(child, self._demand(child, child_path, above), demand)
            yield from self._newly_contended_below(child, child_path, _demand_on(child, above), demand)

    def _demand(self, node: _Node, path: tuple[str, ...], above: int) -> int:
        """Return the strongest demand on a node's holders, given that of the waiters on its ancestors."""
        if node.below_writers or (node.waiting and path in self.limits):  # a semaphore's readers compete for units
            return _WRITERS
        return max(_demand_on(node, above), _READERS if node.below_waiting else _NOBODY)

    # --- claims to recheck after a change ----------------------------------------------------------------------------

    def grant_candidates(self, resources: tuple[Resource, ...], *, ended: bool = False) -> Iterator[int]:
        """Yield the head of each queue that a change to these resources may have unblocked.

        `ended` indicates that the change was the end of a grant. Claims known to remain blocked are skipped:
        - A claim with an earlier waiter on an ancestor.
        - A claim below an exclusively held path. It is rechecked when that grant ends.
        - Every claim below a path where one read grant ended but others remain. That grant did not block readers, and
          all other claims still have to wait for the remaining grants.
        """
        for resource in resources:
            node, earliest, ancestor_held = self._root, INT_MAX, False
            for segment in resource.path:
                ancestor_held = ancestor_held or bool(node.held)
                if self._head(node.waiting) < earliest:
                    earliest = self._head(node.waiting)
                    yield earliest
                child = node.children.get(segment)
                if child is None or _is_held_exclusively(node):
                    break
                node = child
            else:
                descend = not (ended and resource.mode == READ and (ancestor_held or node.held))
                yield from self._heads(node, earliest, descend=descend)
        if self._pools is not None:
            yield from self._pool_candidates(self._pools, resources)

    def _heads(self, node: _Node, earliest: int, *, descend: bool = True) -> Iterator[int]:
        """Yield the queue heads in a subtree that precede `earliest`, the first waiter on any ancestor."""
        head = self._head(node.waiting)
        if head < earliest:
            yield head
            earliest = head
        if descend and node.active and self._head(node.below_waiting) < earliest and not _is_held_exclusively(node):
            if self._passed_over.claims:
                present = list(self._passed_over.first(node.below_waiting, len(node.active)))
                if len(present) < len(node.active):  # cheaper than visiting the queues of absent waiters
                    yield from filter(earliest.__gt__, present)
                    return
            for child in node.active.values():
                yield from self._heads(child, earliest)

    def _pool_candidates(self, pools: PoolIndex, resources: tuple[Resource, ...]) -> Iterable[int]:
        """Return the waiters that could now have one of the affected names. Checking any other would scan its pool."""
        heads: dict[int, None] = {}
        for resource in resources:
            covering = self._ancestors((*resource.path, ""))  # including the path itself
            before = min([0 if node.held else self._head(node.waiting) for node in covering])
            for head, name in pools.heads(resource.path, before):
                if head < INT_MAX and head not in heads and self._is_ready_on(head, name):
                    heads[head] = None
        return heads

    def observer_queues(self, resources: tuple[Resource, ...]) -> Iterator[ResourceByClaim]:
        """Yield the observers of each path that may be affected when a grant on these resources ends."""
        for resource in resources if self.observer_count else ():
            for ancestor in self._ancestors(resource.path):
                yield ancestor.observers
            if (node := self._find(resource.path)) is not None:
                yield from _observers(node)

    def observers_above(self, resources: tuple[Resource, ...]) -> Iterator[int]:
        """Yield the observers of these resources' ancestors, except where a grant below is blocking them."""
        for resource in resources:
            for ancestor in self._ancestors(resource.path):
                if not ancestor.below_held:
                    yield from ancestor.observers

    # --- internals ---------------------------------------------------------------------------------------------------

    def _merge_waiters(self, path: tuple[str, ...]) -> Iterator[int]:
        yield from heapq.merge(*self.queues_on(path))

    def _ancestors(self, path: tuple[str, ...]) -> Iterator[_Node]:
        node = self._root
        for segment in path:
            yield node
            if segment not in node.children:
                return
            node = node.children[segment]

    def _is_ready_on(self, claim: int, resource: Resource) -> bool:
        is_reader = resource.mode == READ
        node = self._root
        for segment in resource.path:
            # A holder of an ancestor covers this path, so the two can coexist only if both are readers (P3).
            if node.held and (not is_reader or len(node.held) > node.shared):
                return False
            # Earlier waiters block even compatible claims; otherwise a stream of readers could starve a writer (P7).
            if node.waiting and self._head(node.waiting) < claim:
                return False
            child = node.children.get(segment)
            if child is None:
                return True
            node = child
        # The same two rules apply to descendants.
        if node.below_held > (node.below_shared if is_reader else 0) or self._head(node.below_waiting) < claim:
            return False
        if self._head(node.waiting) < claim:
            return False
        return not node.held or self._can_share(node, resource)

    def _effective_limit(self, node: _Node, resource: Resource) -> int:
        """Return the number of units that the claims on a path can share.

        A limit specified by a claim applies to other claims only once that claim has been granted, so no claim ever
        waits because of a later one (P7).
        """
        persistent_limit = self.limits.get(resource.path)
        return persistent_limit or resource.limit or (_ephemeral_limit(node) if node.limited_held else ALL_UNITS)

    def _conflicts(self, claim: int, resource: Resource) -> Iterator[int]:
        is_reader = resource.mode == READ
        node = self._root
        for segment in resource.path:
            yield from _conflicts_on(node, claim, is_reader=is_reader)
            child = node.children.get(segment)
            if child is None:
                return
            node = child
        if resource.mode == OBSERVE or not self._can_share(node, resource):
            yield from node.held
        yield from itertools.takewhile(claim.__gt__, node.waiting)
        yield from _conflicts_below(node, claim, is_reader=is_reader)

    def _can_share(self, node: _Node, resource: Resource) -> bool:
        """Return whether the resource is compatible with the current holders of the same path."""
        first = next(iter(node.held.values()), None)
        if first is not None and WRITE in (resource.mode, first.mode):  # a writer never shares (P3)
            return False
        return node.units + resource.units <= self._effective_limit(node, resource)

    def _overlapping_queues(self, path: tuple[str, ...]) -> Iterator[AppendQueue[Any]]:
        queues = self._overlapping_lock_queues(path)
        return queues if self._pools is None else itertools.chain(self._pools.queues_overlapping(path), queues)

    def _overlapping_lock_queues(self, path: tuple[str, ...]) -> Iterator[AppendQueue[Any]]:
        node = self._root
        for segment in path:
            yield node.waiting
            child = node.children.get(segment)
            if child is None:
                return
            node = child
        yield node.waiting
        yield node.below_waiting

    def _find(self, path: tuple[str, ...]) -> _Node | None:
        node = self._root
        for segment in path:
            child = node.children.get(segment)
            if child is None:
                return None
            node = child
        return node

    def _ensure_nodes(self, path: tuple[str, ...]) -> NodePath:
        """Return the nodes from the root down to a path, creating any that are missing."""
        node = self._root
        nodes = [node]
        for segment in path:
            child = node.children.get(segment)
            if child is None:
                child = node.children[segment] = _Node(segment)
            nodes.append(node := child)
        return nodes


def _oldest(queue: Mapping[int, Any]) -> int:
    """Return the earliest claim in a queue, even if it is passed over, or `INT_MAX`."""
    return next(iter(queue), INT_MAX)


def _ephemeral_limit(node: _Node) -> int:
    """Return the semaphore limit specified by the claims on a node."""
    return next(iter(node.claim_limits.values()), ALL_UNITS)


def _walk_up(nodes: NodePath) -> Iterator[tuple[_Node, _Node]]:
    """Yield (node, parent) pairs, deepest first."""
    return zip(reversed(nodes), reversed(nodes[:-1]), strict=False)


def _stop_waiting(nodes: NodePath, claim: int) -> None:
    *ancestors, node = nodes
    _count_waiting(nodes, node.waiting.pop(claim), -1)
    for ancestor in ancestors:
        remaining = ancestor.below_waiting[claim] - 1
        if remaining:
            ancestor.below_waiting[claim] = remaining
        else:
            del ancestor.below_waiting[claim]
    _unmark_active(nodes)


def _count_held(nodes: NodePath, resource: Resource, delta: int) -> None:
    node, mode = nodes[-1], resource.mode
    for ancestor in nodes:
        if ancestor is not node:
            ancestor.below_held += delta
    if mode != WRITE:
        node.units += delta * resource.units
        if mode == READ:
            node.shared += delta
            for ancestor in nodes[:-1]:
                ancestor.below_shared += delta


def _count_waiting(nodes: NodePath, resource: Resource, delta: int) -> None:
    if resource.mode != READ:
        nodes[-1].writers += delta
        for ancestor in nodes[:-1]:
            ancestor.below_writers += delta


def _mark_active(nodes: NodePath) -> None:
    for node, parent in _walk_up(nodes):
        if node.segment in parent.active:
            return
        parent.active = parent.active or {}
        parent.active[node.segment] = node


def _unmark_active(nodes: NodePath) -> None:
    for node, parent in _walk_up(nodes):
        if node.waiting or node.observers or node.active:
            return
        del parent.active[node.segment]


def _prune(nodes: NodePath) -> None:
    """Delete the empty nodes at the end of a path. This consumes `nodes`."""
    node = nodes.pop()
    while nodes and not (node.children or node.held or node.waiting or node.observers):
        segment, node = node.segment, nodes.pop()
        del node.children[segment]


def _demand_on(node: _Node, above: int) -> int:
    """Return the strongest demand on a node or its ancestors."""
    return _WRITERS if node.writers else max(above, _READERS) if node.waiting else above


def _holders_between(node: _Node, old_demand: int, new_demand: int) -> Iterator[int]:
    """Yield the holders that conflict only with the new demand, and `NO_BLOCKER` for every other item examined."""
    readers, others = old_demand < new_demand == _WRITERS, old_demand == _NOBODY
    if (readers and node.shared) or (others and len(node.held) > node.shared):
        for holder, resource in node.held.items():
            yield holder if (readers if resource.mode == READ else others) else NO_BLOCKER


def _copy_claims(queues: list[dict[int, Any]]) -> list[int]:
    """Ignoring the order of an `OrderedDict` makes this several times as fast."""
    return list(itertools.chain.from_iterable(map(dict.keys, queues)))


def _claims_below(node: _Node) -> Iterator[int]:
    for child in node.children.values():
        yield from itertools.chain(child.held, child.waiting)
        yield from _claims_below(child)


def _is_locked(node: _Node) -> bool:
    return bool(node.held) and next(iter(node.held.values())).mode == WRITE


def _is_held_exclusively(node: _Node) -> bool:
    """Return whether a grant on this node blocks its entire subtree."""
    return len(node.held) > node.shared


def _observers(node: _Node) -> Iterator[ResourceByClaim]:
    yield node.observers
    if node.below_observers:
        for child in node.active.values():
            yield from _observers(child)


def _conflicts_on(node: _Node, claim: int, *, is_reader: bool) -> Iterator[int]:
    yield from (NO_BLOCKER if is_reader and resource.mode == READ else holder for holder, resource in node.held.items())
    yield from itertools.takewhile(claim.__gt__, node.waiting)


def _conflicts_below(node: _Node, claim: int, *, is_reader: bool) -> Iterator[int]:
    if not node.below_held and _oldest(node.below_waiting) > claim:
        return
    for child in node.children.values():
        if not child.held and _oldest(child.waiting) > claim:
            yield NO_BLOCKER
        yield from _conflicts_on(child, claim, is_reader=is_reader)
        yield from _conflicts_below(child, claim, is_reader=is_reader)


assert limits.PATH_SEGMENTS_MAX < 500, "these functions recurse once per path segment"
