"""The index of hopeless waiters agrees with a scan, and its shape does not depend on its history (P1)."""

from functools import reduce

import pytest

from lessor.core import limits
from lessor.core.state.containers.fit_tree import FitTree, find_first, insert, remove
from lessor.core.wire.codec import INT_MAX


def fits(deadline_ms, slack):
    return deadline_ms + slack >= 15


@pytest.mark.parametrize("steps_max", [1, 5, INT_MAX])
def test_a_search_skips_no_waiter_that_fits(rng, steps_max, monkeypatch):
    monkeypatch.setattr(limits, "FIT_SEARCH_MAX", steps_max)
    monkeypatch.setattr(limits, "FIT_BOUNDS_MAX", 2)
    tree, leaves = None, {}
    for _ in range(150):
        if leaves.pop(number := rng.randrange(1, 30) + rng.choice((0, 10**15)), None):
            tree = remove(tree, number)
        else:
            leaves[number] = FitTree(number, [(rng.randrange(10), rng.randrange(10))])
            tree = insert(tree, leaves[number])
        assert tree == reduce(insert, sorted(leaves.values()), None)
        found, after = [], 0
        while tree and (after := find_first(tree, after, fits)) < INT_MAX:
            found.append(after)
        expected = sorted(leaf.claim for leaf in leaves.values() if fits(*leaf.bounds[0]))
        assert [number for number in found if number in expected or steps_max == INT_MAX] == expected
