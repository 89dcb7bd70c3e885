"""The queues of a namespace: a tree of paths that knows which claims block each other.

A claim is granted when no earlier claim that overlaps it still waits, and nothing that is held conflicts (as in
Locktopus; in YDB, too, the first in a queue blocks all behind it). Every claim is counted at each prefix of its paths.
So one check for each segment is enough, however many claims there are. Claims are known by their numbers, which are in
the order of arrival.
"""

import itertools
from collections import OrderedDict
from collections.abc import Iterator
from typing import Any, Final

from .. import limits
from ..wire.codec import INT_MAX
from ..wire.resources import ALL_UNITS, COUNT, OBSERVE, READ, WRITE, Resource

ResourceByClaim = OrderedDict[int, Resource]

NO_BLOCKER = 0
"""Marks an examined item that does not block; no claim has this number."""

_UNUSED: Final[Any] = OrderedDict()
"""Stays empty: a node replaces it before it adds something. Most paths are only ever held by one claim."""


class _Node:
    """One path of the tree. The `below` fields are about paths under it, without itself.

    A node does not refer to its parent. So unused nodes of a large tree are freed at once, without Python's cycle
    collector, which stops every thread.
    """

    __slots__ = (
        "active",
        "below_held",
        "below_observers",
        "below_shared",
        "below_waiting",
        "children",
        "claim_limits",
        "held",
        "limited_held",
        "observers",
        "segment",
        "shared",
        "units",
        "waiting",
    )

    def __init__(self, segment: str) -> None:
        self.segment = segment
        self.children: dict[str, _Node] = {}
        self.active: dict[str, _Node] = _UNUSED  # children with waiting or observing claims on or under them
        self.held: ResourceByClaim = OrderedDict()
        self.waiting: ResourceByClaim = _UNUSED
        self.observers: ResourceByClaim = _UNUSED
        self.units = 0  # taken by claims that read or count
        self.shared = 0  # how many of `held` read
        self.claim_limits: dict[int, int] = {}  # by claim: the semaphore limit that it brought; all have the same
        self.limited_held = 0  # how many claims with a limit are held
        self.below_held = 0
        self.below_shared = 0
        self.below_observers = 0
        self.below_waiting: OrderedDict[int, int] = _UNUSED  # by claim: on how many paths it waits


NodePath = list[_Node]
"""The nodes from the root to a path, including both."""


class Queues:
    """What is held, waited for and observed in one namespace."""

    def __init__(self) -> None:
        """Start empty."""
        self._root = _Node("")
        self.limits: dict[tuple[str, ...], int] = {}
        """The units of created semaphores."""
        self._observers = 0

    # --- changing ----------------------------------------------------------------------------------------------------

    def wait(self, claim: int, resources: tuple[Resource, ...]) -> None:
        """Put a claim at the end of all its queues."""
        for resource in resources:
            *above, node = nodes = self._nodes_to(resource.path)
            node.waiting = node.waiting or OrderedDict()
            node.waiting[claim] = resource
            if resource.limit:
                node.claim_limits[claim] = resource.limit
            for each in above:
                each.below_waiting = each.below_waiting or OrderedDict()
                each.below_waiting[claim] = each.below_waiting.get(claim, 0) + 1
            _mark_active(nodes)

    def leave(self, claim: int, resources: tuple[Resource, ...]) -> None:
        """Remove a waiting claim from its queues."""
        for resource in resources:
            nodes = self._nodes_to(resource.path)
            _stop_waiting(nodes, claim)
            nodes[-1].claim_limits.pop(claim, None)
            _prune(nodes)

    def hold(self, claim: int, resources: tuple[Resource, ...], *, waited: bool) -> None:
        """Mark resources as held by a claim. `waited`: it was in their queues until now."""
        for resource in resources:
            nodes = self._nodes_to(resource.path)
            if waited:
                _stop_waiting(nodes, claim)
            node = nodes[-1]
            node.held[claim] = resource
            _count_held(nodes, resource, 1)
            if resource.limit:
                node.claim_limits[claim] = resource.limit
                node.limited_held += 1

    def close(self, claim: int) -> None:
        """Block everything, also beside what is held on the same path, until `claim` is released."""
        whole = Resource((), WRITE)
        self.hold(claim, (whole,), waited=False)
        self._root.held.move_to_end(claim, last=False)  # the first holder of a path decides who may share it

    def release(self, claim: int, resources: tuple[Resource, ...]) -> bool:
        """Mark resources as no longer held by a claim. Return False if that concerns no waiting or observing claim."""
        root = self._root
        concerns = bool(root.waiting or root.observers)
        for resource in resources:
            nodes = self._nodes_to(resource.path)
            node = nodes[-1]
            del node.held[claim]
            _count_held(nodes, resource, -1)
            if resource.limit:
                del node.claim_limits[claim]
                node.limited_held -= 1
            if root.active and (node is root or nodes[1].segment in root.active):
                concerns = True
            _prune(nodes)
        return concerns

    def observe(self, claim: int, path: tuple[str, ...]) -> None:
        """Add a claim that observes a path."""
        self._observers += 1
        *above, node = nodes = self._nodes_to(path)
        node.observers = node.observers or OrderedDict()
        node.observers[claim] = Resource(path, OBSERVE)
        for each in above:
            each.below_observers += 1
        _mark_active(nodes)

    def stop_observing(self, claim: int, path: tuple[str, ...]) -> None:
        """Remove a claim that observes a path."""
        self._observers -= 1
        *above, node = nodes = self._nodes_to(path)
        del node.observers[claim]
        for each in above:
            each.below_observers -= 1
        _unmark_active(nodes)
        _prune(nodes)

    def shrink(self, claim: int, old: Resource, new: Resource, *, held: bool) -> None:
        """Reduce what a claim wants of one path, in place."""
        nodes = self._nodes_to(old.path)
        node = nodes[-1]
        if held:
            _count_held(nodes, old, -1)
            _count_held(nodes, new, 1)
        wants = node.held if held else node.waiting
        wants[claim] = new

    def empty(self) -> bool:
        """Return whether these queues have no content at all."""
        root = self._root
        return not (root.children or root.held or root.waiting or root.observers or self.limits)

    # --- queries -----------------------------------------------------------------------------------------------------

    def ready(self, claim: int, resources: tuple[Resource, ...]) -> bool:
        """Return whether nothing blocks the claim. It need not be in a queue itself."""
        for resource in resources:  # noqa: SIM110 - `all` with a generator takes twice as long
            if not self._ready_on(claim, resource):
                return False
        return True

    def free(self, path: tuple[str, ...], watermark: int, token_of: dict[int, int]) -> bool:
        """Return whether no grant up to token `watermark` still overlaps the path.

        Under the path, nothing at all may be held, since it is not known which grant is the oldest there.
        """
        node = self._root
        for segment in path:
            if node.held and token_of[next(iter(node.held))] <= watermark:
                return False
            child = node.children.get(segment)
            if child is None:
                return True
            node = child
        if node.below_held:
            return False
        return not node.held or token_of[next(iter(node.held))] > watermark

    def capacity(self, path: tuple[str, ...]) -> tuple[int, bool]:
        """Return the units of the semaphore on a path, and whether it was created."""
        created = self.limits.get(path)
        if created is not None:
            return created, True
        node = self._find(path)
        return (self._limit(node) if node is not None else ALL_UNITS), False

    def units(self, path: tuple[str, ...]) -> int:
        """Return how many units of a path are held."""
        node = self._find(path)
        return node.units if node is not None else 0

    def occupied(self, path: tuple[str, ...]) -> bool:
        """Return whether a claim holds exactly this path or waits for it."""
        node = self._find(path)
        return node is not None and bool(node.held or node.waiting)

    def held(self, path: tuple[str, ...]) -> bool:
        """Return whether anything that overlaps the path is held."""
        node: _Node | None = self._root
        for segment in path:
            assert node is not None
            if node.held:
                return True
            node = node.children.get(segment)
            if node is None:
                return False
        assert node is not None
        return bool(node.held or node.below_held)

    def claims_on(self, path: tuple[str, ...]) -> list[int]:
        """Return the claims that hold exactly this path, then those that wait for it."""
        node = self._find(path)
        return [] if node is None else [*node.held, *node.waiting]

    def waiting_on(self, path: tuple[str, ...]) -> int:
        """Return how many claims wait for exactly this path."""
        node = self._find(path)
        return 0 if node is None else len(node.waiting)

    def most_units_waited_for(self, path: tuple[str, ...]) -> int:
        """Return the largest number of units of this path that one claim waits for."""
        node = self._find(path)
        return 0 if node is None else max((resource.count for resource in node.waiting.values()), default=0)

    def with_free_units(self, resource: Resource) -> Resource:
        """Return a claim for all free units of a semaphore as one for so many units: at least one, free or not."""
        free = (resource.limit or self.limits[resource.path]) - self.units(resource.path)
        return Resource(resource.path, COUNT, max(1, free), resource.limit)

    def overlapping(self, path: tuple[str, ...]) -> Iterator[int]:
        """Yield all claims that overlap the path.

        Those on the path itself come first, in the order in which they got it or will get it. A claim on several paths
        may appear several times.
        """
        node: _Node | None = self._root
        above: list[_Node] = []
        for segment in path:
            assert node is not None
            above.append(node)
            node = node.children.get(segment)
            if node is None:
                break
        if node is not None:
            yield from itertools.chain(node.held, node.waiting, node.observers)
        for other in reversed(above):
            yield from itertools.chain(other.held, other.waiting)
        if node is not None:
            yield from _below(node)

    def ahead(self, claim: int, resources: tuple[Resource, ...], count_max: int) -> int:
        """Return how many waiting claims come before this one, at most `count_max`."""
        found: dict[int, None] = {}
        for resource in resources:
            for queue in self._queues_of(resource.path):
                for other in itertools.islice(queue, count_max):
                    if other >= claim:
                        break
                    found[other] = None
                    if len(found) >= count_max:
                        return count_max
        return len(found)

    def blockers(self, claim: int, resources: tuple[Resource, ...], examined_max: int) -> tuple[list[int], int]:
        """Return the claims that block this one, by number, and how many items were examined to find them.

        If there are more than `examined_max`, none is returned: each node could find others first.
        """
        conflicts = (other for resource in resources for other in self._conflicts(claim, resource))
        examined = list(itertools.islice(conflicts, examined_max + 1))
        found = dict.fromkeys(examined if len(examined) <= examined_max else ())
        found.pop(NO_BLOCKER, None)
        return sorted(found), len(examined)

    def first_blocker(self, claim: int, resources: tuple[Resource, ...]) -> int:
        """Return one claim that blocks this one; 0 if only claims under its paths do.

        The result is the same on every node, whatever the order in which a node learned of the paths.
        """
        for resource in resources:
            shares = resource.mode == READ
            node: _Node | None = self._root
            for segment in resource.path:
                assert node is not None
                for other, has in node.held.items():
                    if not (shares and has.mode == READ):
                        return other
                if _first(node.waiting) < claim:
                    return _first(node.waiting)
                node = node.children.get(segment)
                if node is None:
                    break
            if node is not None and node.held and not self._shares_units(node, resource):
                return next(iter(node.held))
            if node is not None and _first(node.waiting) < claim:
                return _first(node.waiting)
        return 0

    # --- claims to check after a change ------------------------------------------------------------------------------

    def may_be_ready(self, resources: tuple[Resource, ...], *, ended: bool = False) -> Iterator[int]:
        """Yield the first claim of each queue that a change on these resources may have unblocked.

        `ended`: the change was the end of a grant. A claim is left out if an earlier one waits above it. So is one
        under a held path that it cannot share: it is checked again when that grant ends. After the end of one of
        several readers, nothing under it is unblocked: readers did not wait for it, and other claims still wait for the
        other readers.
        """
        for resource in resources:
            node, before, others = self._root, INT_MAX, False
            for segment in resource.path:
                others = others or bool(node.held)
                if _first(node.waiting) < before:
                    before = _first(node.waiting)
                    yield before
                child = node.children.get(segment)
                if child is None or _exclusively_held(node):
                    break
                node = child
            else:
                below = not (ended and resource.mode == READ and (others or node.held))
                yield from _heads(node, before, below=below)

    def may_be_free(self, resources: tuple[Resource, ...]) -> Iterator[int]:
        """Yield the observing claims that the end of a grant on these resources may concern."""
        for resource in resources if self._observers else ():
            node: _Node | None = self._root
            for segment in resource.path:
                assert node is not None
                yield from list(node.observers)
                node = node.children.get(segment)
                if node is None:
                    break
            if node is not None:
                yield from _observers(node)

    # --- parts -------------------------------------------------------------------------------------------------------

    def _ready_on(self, claim: int, resource: Resource) -> bool:
        shares = resource.mode == READ
        node = self._root
        for segment in resource.path:
            if node.held and (not shares or len(node.held) > node.shared):
                return False
            if node.waiting and _first(node.waiting) < claim:
                return False
            child = node.children.get(segment)
            if child is None:
                return True
            node = child
        if node.below_held > (node.below_shared if shares else 0) or _first(node.below_waiting) < claim:
            return False
        if _first(node.waiting) < claim:
            return False
        return not node.held or self._shares_units(node, resource)

    def _limit(self, node: _Node) -> int:
        return next(iter(node.claim_limits.values()), ALL_UNITS)

    def _units_for(self, node: _Node, resource: Resource) -> int:
        """Return how many units the claims on a path can share.

        A limit that comes with a claim applies only to that claim, and to claims beside it once it is held: no claim
        waits because of a later one.
        """
        created = self.limits.get(resource.path)
        return created or resource.limit or (self._limit(node) if node.limited_held else ALL_UNITS)

    def _conflicts(self, claim: int, resource: Resource) -> Iterator[int]:
        """Yield the claims that block this one on a resource, and `NO_BLOCKER` for every other item examined."""
        shares = resource.mode == READ
        node = self._root
        for segment in resource.path:
            yield from _conflicts_on(node, claim, shares=shares)
            child = node.children.get(segment)
            if child is None:
                return
            node = child
        if resource.mode == OBSERVE or not self._shares_units(node, resource):
            yield from node.held
        yield from itertools.takewhile(lambda other: other < claim, node.waiting)
        yield from _conflicts_below(node, claim, shares=shares)

    def _shares_units(self, node: _Node, resource: Resource) -> bool:
        """Return whether the resource fits beside the holders of the same path."""
        first = next(iter(node.held.values()), None)
        if first is not None and WRITE in (resource.mode, first.mode):  # an exclusive claim shares with none
            return False
        return node.units + resource.units <= self._units_for(node, resource)

    def _queues_of(self, path: tuple[str, ...]) -> Iterator[OrderedDict[int, Resource] | OrderedDict[int, int]]:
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
        node: _Node | None = self._root
        for segment in path:
            assert node is not None
            node = node.children.get(segment)
            if node is None:
                return None
        return node

    def _nodes_to(self, path: tuple[str, ...]) -> NodePath:
        """Return the nodes down to a path, created if they are missing."""
        node = self._root
        nodes = [node]
        for segment in path:
            child = node.children.get(segment)
            if child is None:
                child = node.children[segment] = _Node(segment)
            nodes.append(node := child)
        return nodes


def _first(queue: OrderedDict[int, Resource] | OrderedDict[int, int]) -> int:
    return next(iter(queue), INT_MAX)


def _upwards(nodes: NodePath) -> Iterator[tuple[_Node, _Node]]:
    """Yield each node with its parent, the last node first."""
    return zip(reversed(nodes), reversed(nodes[:-1]), strict=False)


def _stop_waiting(nodes: NodePath, claim: int) -> None:
    *above, node = nodes
    del node.waiting[claim]
    for each in above:
        left = each.below_waiting[claim] - 1
        if left:
            each.below_waiting[claim] = left
        else:
            del each.below_waiting[claim]
    _unmark_active(nodes)


def _count_held(nodes: NodePath, resource: Resource, change: int) -> None:
    node, mode = nodes[-1], resource.mode
    for each in nodes:
        if each is not node:
            each.below_held += change
    if mode != WRITE:
        node.units += change * resource.units
        if mode == READ:
            node.shared += change
            for each in nodes[:-1]:
                each.below_shared += change


def _mark_active(nodes: NodePath) -> None:
    for node, above in _upwards(nodes):
        if node.segment in above.active:
            return
        above.active = above.active or {}
        above.active[node.segment] = node


def _unmark_active(nodes: NodePath) -> None:
    for node, above in _upwards(nodes):
        if node.waiting or node.observers or node.active:
            return
        if node.segment in above.active:
            del above.active[node.segment]


def _prune(nodes: NodePath) -> None:
    """Delete the empty nodes at the end of a path, which is used up."""
    node = nodes.pop()
    while nodes and not (node.children or node.held or node.waiting or node.observers):
        segment, node = node.segment, nodes.pop()
        del node.children[segment]


def _below(node: _Node) -> Iterator[int]:
    for child in node.children.values():
        yield from itertools.chain(child.held, child.waiting)
        yield from _below(child)


def _exclusively_held(node: _Node) -> bool:
    """Return whether a grant on this node blocks everything under it."""
    return len(node.held) > node.shared


def _heads(node: _Node, before: int, *, below: bool = True) -> Iterator[int]:
    first = _first(node.waiting)
    if first < before:
        yield first
        before = first
    if below and _first(node.below_waiting) < before and not _exclusively_held(node):
        for child in node.active.values():
            yield from _heads(child, before)


def _observers(node: _Node) -> Iterator[int]:
    yield from list(node.observers)
    if node.below_observers:
        for child in list(node.active.values()):
            yield from _observers(child)


def _conflicts_on(node: _Node, claim: int, *, shares: bool) -> Iterator[int]:
    yield from (NO_BLOCKER if shares and has.mode == READ else other for other, has in node.held.items())
    yield from itertools.takewhile(lambda other: other < claim, node.waiting)


def _conflicts_below(node: _Node, claim: int, *, shares: bool) -> Iterator[int]:
    if not node.below_held and _first(node.below_waiting) > claim:
        return
    for child in node.children.values():
        if not child.held and _first(child.waiting) > claim:
            yield NO_BLOCKER
        yield from _conflicts_on(child, claim, shares=shares)
        yield from _conflicts_below(child, claim, shares=shares)


assert limits.PATH_SEGMENTS_MAX < 500, "these functions recurse once for each segment"
