"""Finds the earliest hopeless waiter of a rate limit that can fit in time, without visiting all those that cannot.

A waiter fits in time if the units that outlast its deadline are within its slack, which is its limit minus its cost.
Each subtree has a few such pairs as bounds, so that every waiter in it is at best like one of them. If no bound fits,
the subtree is skipped. One bound alone would pair the deadline of a large call with the slack of a small one.

The tree is an immutable binary radix tree of claim numbers. Its shape depends only on its contents, so every replica
gives up a long search at the same point (P1).
"""

from collections.abc import Callable
from itertools import pairwise, starmap
from typing import NamedTuple

from ... import limits
from ...wire.codec import INT_MAX


class FitTree(NamedTuple):
    claim: int  # the highest number in this subtree
    bounds: list[tuple[int, int]]  # by falling deadline and rising slack
    height: int = 0  # how many low bits of its numbers may differ
    children: tuple[FitTree, ...] = ()  # none, or the earlier and the later half


def insert(tree: FitTree | None, leaf: FitTree) -> FitTree:
    if tree is None:
        return leaf
    if (tree.claim ^ leaf.claim) >> tree.height:
        return _join(tree, leaf)
    near, far = _split(tree, leaf.claim)
    return _join(insert(near, leaf), far)


def remove(tree: FitTree | None, claim: int) -> FitTree | None:
    """Return a tree without one of its claims."""
    if tree is None or not tree.children:
        return None
    near, far = _split(tree, claim)
    return far if (rest := remove(near, claim)) is None else _join(rest, far)


def find_first(tree: FitTree, after: int, fits: Callable[[int, int], bool]) -> int:
    """Return the first claim above `after` that fits, or `INT_MAX`. A long search returns the claim it has reached."""
    stack, checks = [tree], 0
    while stack:
        if (node := stack.pop()).claim > after:
            checks += 1
            if checks > limits.FIT_SEARCH_MAX or any(starmap(fits, node.bounds)):
                if not node.children:
                    return node.claim
                stack += node.children[::-1]
    return INT_MAX


def _split(tree: FitTree, claim: int) -> tuple[FitTree, ...]:
    """Return the half in which a claim belongs, and then the other."""
    return tree.children[::-1] if claim >> (tree.height - 1) & 1 else tree.children


def _join(one: FitTree, other: FitTree) -> FitTree:
    low, high = children = (one, other) if one.claim < other.claim else (other, one)
    height = (low.claim ^ high.claim).bit_length()
    return FitTree(high.claim, _merge(low.bounds + high.bounds), height, children)


def _merge(pairs: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Keep the pairs that no other beats in both respects. While those are too many, combine the two closest."""
    bounds: list[tuple[int, int]] = []
    for pair in sorted(pairs, reverse=True):
        if not bounds or pair[1] > bounds[-1][1]:
            bounds.append(pair)
    while len(bounds) > limits.FIT_BOUNDS_MAX:
        areas = [(late - early) * (large - small) for (late, small), (early, large) in pairwise(bounds)]
        index = areas.index(min(areas))
        bounds[index : index + 2] = [(bounds[index][0], bounds[index + 1][1])]
    return bounds
