"""The tree of queues decides like a simple list of claims in every small case (P3, P7)."""

import itertools
from random import Random
from typing import Any

import pytest

from lessor.core.state.queues import _UNUSED, Queues
from lessor.core.wire.resources import Mode, Resource, covers, reduced

from ..support.naive_queues import NaiveQueues, Path, Side, Wish, overlap

PATHS: list[Path] = [(), ("a",), ("b",), ("a", "a"), ("a", "b")]
SINGLES = [
    *(Resource(path, mode) for path in PATHS for mode in (Mode.WRITE, Mode.READ)),
    *(Resource(path, Mode.COUNT, count, 2) for path in PATHS[:4] for count in (1, 2)),
]
SETS = [pair for pair in itertools.combinations(SINGLES, 2) if reduced(pair) == pair and pair[0].path != pair[1].path]


def set_(*resources: Resource) -> tuple[Resource, ...]:
    return resources


@pytest.mark.deep
def test_any_three_claims_are_granted_correctly_in_any_order_of_their_ends() -> None:
    cases = 0
    for first, second, third in itertools.product(SINGLES, repeat=3):
        if not overlap(first.path, second.path) and not overlap(second.path, third.path):
            continue
        for order in ((1, 2, 3), (2, 1, 3), (3, 2, 1)) if cases % 3 else ((1, 3, 2), (2, 3, 1), (3, 1, 2)):
            side = Side()
            for resource in (first, second, third):
                side.come((resource,))
            for number in order:
                side.end(number)
            assert sorted(side.granted) == sorted(set(side.granted)), "nobody is granted twice"
            assert side.queues.empty()
        cases += 1
    assert cases > 3000


def test_claims_on_any_two_resources_are_granted_correctly_among_others() -> None:
    chance = Random(0)
    for pair in SETS:
        for before, behind in zip(chance.sample(SINGLES, 10), chance.sample(SINGLES, 10), strict=True):
            side = Side()
            numbers = [side.come(resources) for resources in (set_(before), pair, set_(behind), pair)]
            chance.shuffle(numbers)
            for number in numbers:
                side.end(number)
            assert side.queues.empty()


@pytest.mark.parametrize("seed", range(20))
def test_random_histories_with_semaphores_and_amended_claims_match_the_model(seed: int) -> None:
    chance = Random(seed)
    for history in range(25):
        side = Side({("a",): 2, ("b",): 3} if history % 2 else {})
        for _ in range(30):
            there = list(side.naive.wishes)
            dice = chance.random()
            if there and dice < 0.42:
                side.end(chance.choice(there).number)
            elif there and dice < 0.52:
                shrink(side, chance.choice(there), chance)
            else:
                side.come(some_set(chance, limited=not history % 2))
            assert side.queues.held(("a",)) == side.naive.held(("a",)), f"seed {seed}"
        for wish in list(side.naive.wishes):
            side.end(wish.number)
        assert side.queues.empty() or side.naive.limits, "nothing is left behind (P10)"
        root = side.queues._root
        assert not any((root.children, root.held, root.waiting, root.observers, _UNUSED))


def some_set(chance: Random, *, limited: bool) -> tuple[Resource, ...]:
    while True:
        chosen = [chance.choice(SINGLES) for _ in range(chance.choice((1, 1, 2, 3)))]
        if not limited:
            chosen = [
                Resource(r.path, r.mode, r.count) for r in chosen if r.mode != Mode.COUNT or r.path in (("a",), ("b",))
            ]
        resources = reduced(tuple(chosen))
        if resources and len({resource.path for resource in resources}) == len(resources):
            return resources


def shrink(side: Side, wish: Wish, chance: Random) -> None:
    place = chance.randrange(len(wish.resources))
    old = wish.resources[place]
    new = Resource(old.path, Mode.READ) if old.mode == Mode.WRITE else Resource(old.path, old.mode, 1, old.limit)
    if old.mode != Mode.READ:
        side.shrink(wish.number, place, new)


# --- single cases ----------------------------------------------------------------------------------------------------

W, R = Mode.WRITE, Mode.READ


def test_the_limit_of_a_later_claim_does_not_block_earlier_ones() -> None:  # P7
    side = Side()
    for _ in range(3):
        side.come((Resource(("p",), R),))
    side.come((Resource(("q",), W),))
    reader = side.come((Resource(("p",), R), Resource(("q",), W)))
    side.come((Resource(("p",), Mode.COUNT, 1, 2),))
    assert side.end(4) == [reader], "there are three readers, and the limit of two came later"


def test_only_the_head_of_a_long_queue_is_examined() -> None:
    queues = Queues()
    queues.hold(1, (Resource(("a",)),), waited=False)
    for number in range(2, 1002):
        queues.wait(number, (Resource(("a", "x") if number % 2 else ("a",)),))
    assert list(queues.may_be_ready((Resource(("a",)),))) == [2], "claims below it came later"
    assert queues.ahead(1001, (Resource(("a",)),), 1000) == 999
    assert queues.ahead(1001, (Resource(("a",)),), 10) == 10
    assert queues.blockers(1001, (Resource(("a",)),), 100) == ([], 101), "there are more than the limit"
    assert queues.blockers(2, (Resource(("a",)),), 100) == ([1], 1), "later claims are not examined"


class Unseen(dict[str, Any]):
    """Paths that must not be iterated."""

    def values(self) -> Any:
        raise AssertionError("everybody below is looked at")


HELD_AND_WAITING: dict[str, tuple[Resource, Resource | None, list[int]]] = {
    "who waits above came before them": (Resource(("a",), R), Resource(()), [4]),
    "who waits on the path came before them": (Resource(("a",), R), Resource(("a",)), [4]),
    "nobody can be below units that are taken": (Resource(("a",), Mode.COUNT, 1, 9), None, []),
    "nobody can be below what is written": (Resource(()), None, []),
    "other readers keep those who write": (Resource(("a",), R), None, []),
    "other readers above keep those who write": (Resource((), R), None, []),
}


@pytest.mark.parametrize("why", HELD_AND_WAITING)
def test_the_end_of_a_grant_examines_only_claims_that_can_be_next(why: str) -> None:  # P10
    held, waits, expected = HELD_AND_WAITING[why]
    queues = Queues()
    for number in (1, 2, 3):
        queues.hold(number, (held,), waited=False)
    if waits is not None:
        queues.wait(4, (waits,))
    for number in range(5, 100):
        queues.wait(number, (Resource(("a", str(number))),))
    queues._root.children["a"].active = Unseen(queues._root.children["a"].active)
    queues.release(3, (held,))
    assert list(queues.may_be_ready((Resource(("a",), held.mode, held.count, held.limit),), ended=True)) == expected
    assert not queues.ready(5, (Resource(("a", "5")),))


def test_a_claim_older_than_the_one_waiting_above_it_is_examined() -> None:  # P7
    side = Side()
    reader, writer = side.come((Resource(("a",), R),)), side.come((Resource(("b",)),))
    first = side.come((Resource(("a", "x")),))
    above = side.come((Resource(()),))
    second = side.come((Resource(("a", "y")),))
    assert side.end(reader) == [first]
    assert side.end(first) == []
    assert side.end(writer) == [above]
    assert side.end(above) == [second]


def test_examined_claims_that_do_not_block_count_towards_the_limit() -> None:  # P10
    queues = Queues()
    for number in range(1, 51):
        queues.hold(number, (Resource(("a",), R),), waited=False)
    queues.wait(51, (Resource(("a",)),))
    for number in range(52, 102):
        queues.wait(number, (Resource(("a", str(number)), R),))
    assert queues.blockers(60, (Resource(("a", "60"), R),), 100) == ([51], 51), "readers do not block each other"
    assert queues.blockers(60, (Resource(("a", "60"), R),), 50) == ([], 51)
    queues.hold(102, (Resource(("a", "b", "c"), R),), waited=False)
    assert queues.blockers(51, (Resource(("a",), R),), 100) == ([], 50 + 2), "the paths below it count, too"


def test_sibling_paths_do_not_block_each_other() -> None:
    side = Side()
    for name in "abc":
        side.come((Resource(("x", name)),))
    assert side.granted == [1, 2, 3]


def test_claims_on_a_path_are_listed_before_those_above_and_below_it() -> None:
    queues = Queues()
    for number, path in enumerate([("a", "b"), ("c",)], start=1):
        queues.hold(number, (Resource(path),), waited=False)
    for number, path in enumerate([("a",), (), ("a", "b"), ("a", "b", "c")], start=3):
        queues.wait(number, (Resource(path),))
    assert list(queues.overlapping(("a", "b"))) == [1, 5, 3, 4, 6]
    assert list(queues.overlapping(("z",))) == [4]


def test_an_observer_is_free_when_the_grants_that_it_found_have_ended() -> None:
    queues, tokens = Queues(), {1: 1, 2: 2}
    queues.hold(1, (Resource(("a",), R),), waited=False)
    queues.hold(2, (Resource(("a",), R),), waited=False)
    assert not queues.free(("a",), 1, tokens)
    queues.release(1, (Resource(("a",), R),))
    assert queues.free(("a",), 1, tokens), "the other grant is newer"
    assert queues.free(("a", "b"), 1, tokens), "below it, too"
    assert not queues.free((), 1, tokens), "above it, everything must be free"
    queues.observe(3, ("a", "b"))
    queues.observe(4, ())
    assert sorted(queues.may_be_free((Resource(("a",)),))) == [3, 4]
    queues.stop_observing(3, ("a", "b"))
    queues.stop_observing(4, ())
    queues.release(2, (Resource(("a",), R),))
    assert queues.empty()


@pytest.mark.parametrize(
    ("resources", "left"),
    [
        ([(("a",), W), (("a",), W)], [0]),
        ([(("a",), W), (("a", "b"), W)], [0]),
        ([(("a", "b"), W), (("a",), W)], [1]),
        ([(("a",), R), (("a", "b"), W)], [0, 1]),
        ([(("a",), R), (("a",), W)], [1]),
        ([(("a",), R), (("a", "b"), R)], [0]),
        ([((), W), (("a",), W), (("b",), R)], [0]),
        ([(("a",), W), (("b",), W)], [0, 1]),
    ],
)
def test_a_resource_covered_by_another_one_of_the_claim_is_left_out(
    resources: list[tuple[Path, Mode]], left: list[int]
) -> None:
    asked = tuple(Resource(path, mode) for path, mode in resources)
    assert reduced(asked) == tuple(asked[place] for place in left)


def test_a_covering_resource_blocks_every_claim_that_the_covered_one_would_block() -> None:
    for one, other in itertools.product(SINGLES, repeat=2):
        if covers(one, other):
            for third in SINGLES:
                both, alone = NaiveQueues(), NaiveQueues()
                both.wishes, alone.wishes = [Wish(1, (one, other), 1)], [Wish(1, (one,), 1)]
                if third.mode != Mode.COUNT:
                    assert both.in_the_way(2, (third,)) == alone.in_the_way(2, (third,))
