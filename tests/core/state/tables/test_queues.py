"""The queue tree agrees with a naive list of claims in every small case (P3, P7)."""

import itertools
from random import Random
from typing import Any

import pytest

from lessor.core.state.tables.queues import _EMPTY, Queues
from lessor.core.wire.resources import Mode, Resource, covers, drop_covered

from ....support.model.naive_queues import Lockstep, NaiveClaim, NaiveQueues, Path, overlap
from ....support.seeds import quick_and_deep_seeds
from ....support.tiers import mostly_slow

PATHS: list[Path] = [(), ("a",), ("b",), ("a", "a"), ("a", "b")]
SINGLES = [
    *(Resource(path, mode) for path in PATHS for mode in (Mode.WRITE, Mode.READ)),
    *(Resource(path, Mode.COUNT, count, 2) for path in PATHS[:4] for count in (1, 2)),
]
SETS = [
    pair for pair in itertools.combinations(SINGLES, 2) if drop_covered(pair) == pair and pair[0].path != pair[1].path
]


def set_(*resources: Resource) -> tuple[Resource, ...]:
    return resources


@pytest.mark.deep
def test_any_three_claims_are_granted_correctly_in_any_order_of_their_ends() -> None:
    cases = 0
    for first, second, third in itertools.product(SINGLES, repeat=3):
        if not overlap(first.path, second.path) and not overlap(second.path, third.path):
            continue
        for order in ((1, 2, 3), (2, 1, 3), (3, 2, 1)) if cases % 3 else ((1, 3, 2), (2, 3, 1), (3, 1, 2)):
            lockstep = Lockstep()
            for resource in (first, second, third):
                lockstep.add((resource,))
            for number in order:
                lockstep.end(number)
            assert sorted(lockstep.granted) == sorted(set(lockstep.granted)), "nobody is granted twice"
            assert lockstep.queues.is_empty()
        cases += 1
    assert cases > 3000


@pytest.mark.slow
def test_claims_on_any_two_resources_are_granted_correctly_among_others() -> None:
    rng = Random(0)
    for pair in SETS:
        for before, behind in zip(rng.sample(SINGLES, 10), rng.sample(SINGLES, 10), strict=True):
            lockstep = Lockstep()
            numbers = [lockstep.add(resources) for resources in (set_(before), pair, set_(behind), pair)]
            rng.shuffle(numbers)
            for number in numbers:
                lockstep.end(number)
            assert lockstep.queues.is_empty()


@pytest.mark.parametrize("seed", mostly_slow(quick_and_deep_seeds(4, 20)))
def test_random_histories_with_semaphores_and_amended_claims_match_the_model(seed: int) -> None:
    rng = Random(seed)
    for history in range(25):
        lockstep = Lockstep({("a",): 2, ("b",): 3} if history % 2 else {})
        for _ in range(30):
            claims = list(lockstep.naive.claims)
            roll = rng.random()
            if claims and roll < 0.42:
                lockstep.end(rng.choice(claims).number)
            elif claims and roll < 0.52:
                shrink(lockstep, rng.choice(claims), rng)
            else:
                lockstep.add(random_resources(rng, limited=not history % 2))
            assert lockstep.queues.is_held(("a",)) == lockstep.naive.is_held(("a",)), f"seed {seed}"
        for claim in list(lockstep.naive.claims):
            lockstep.end(claim.number)
        assert lockstep.queues.is_empty() or lockstep.naive.limits, "nothing is left behind (P10)"
        root = lockstep.queues._root
        assert not any((root.children, root.held, root.waiting, root.observers, _EMPTY))


def random_resources(rng: Random, *, limited: bool) -> tuple[Resource, ...]:
    while True:
        chosen = [rng.choice(SINGLES) for _ in range(rng.choice((1, 1, 2, 3)))]
        if not limited:
            chosen = [
                Resource(r.path, r.mode, r.count) for r in chosen if r.mode != Mode.COUNT or r.path in (("a",), ("b",))
            ]
        resources = drop_covered(tuple(chosen))
        if resources and len({resource.path for resource in resources}) == len(resources):
            return resources


def shrink(lockstep: Lockstep, claim: NaiveClaim, rng: Random) -> None:
    index = rng.randrange(len(claim.resources))
    old = claim.resources[index]
    new = Resource(old.path, Mode.READ) if old.mode == Mode.WRITE else Resource(old.path, old.mode, 1, old.limit)
    if old.mode != Mode.READ:
        lockstep.shrink(claim.number, index, new)


# --- specific cases --------------------------------------------------------------------------------------------------

W, R = Mode.WRITE, Mode.READ


def test_the_limit_of_a_later_claim_does_not_block_earlier_ones() -> None:  # P7
    lockstep = Lockstep()
    for _ in range(3):
        lockstep.add((Resource(("p",), R),))
    lockstep.add((Resource(("q",), W),))
    reader = lockstep.add((Resource(("p",), R), Resource(("q",), W)))
    lockstep.add((Resource(("p",), Mode.COUNT, 1, 2),))
    assert lockstep.end(4) == [reader], "there are three readers, and the limit of two came later"


def test_only_the_head_of_a_long_queue_is_examined() -> None:
    queues = Queues()
    queues.hold(1, (Resource(("a",)),), waited=False)
    for number in range(2, 1002):
        queues.enqueue(number, (Resource(("a", "x") if number % 2 else ("a",)),))
    assert list(queues.grant_candidates((Resource(("a",)),))) == [2], "claims below it came later"
    assert queues.count_ahead(1001, (Resource(("a",)),), 1000) == 999
    assert queues.count_ahead(1001, (Resource(("a",)),), 10) == 10
    assert next(queues.conflicts(1001, Resource(("a",)))) == 1, "the caller can stop at its limit"
    assert list(queues.conflicts(2, Resource(("a",)))) == [1], "later claims are not examined"


class NonIterableDict(dict[str, Any]):
    """Paths that must not be iterated."""

    def values(self) -> Any:
        raise AssertionError("every claim below is examined")


HELD_AND_WAITING: dict[str, tuple[Resource, Resource | None, list[int]]] = {
    "who waits above came before them": (Resource(("a",), R), Resource(()), [4]),
    "who waits on the path came before them": (Resource(("a",), R), Resource(("a",)), [4]),
    "nobody can be below units that are taken": (Resource(("a",), Mode.COUNT, 1, 9), None, []),
    "nobody can be below what is written": (Resource(()), None, []),
    "other readers keep those who write": (Resource(("a",), R), None, []),
    "other readers above keep those who write": (Resource((), R), None, []),
}


@pytest.mark.parametrize("reason", HELD_AND_WAITING)
def test_the_end_of_a_grant_examines_only_claims_that_can_be_next(reason: str) -> None:  # P10
    held, waits, expected = HELD_AND_WAITING[reason]
    queues = Queues()
    for number in (1, 2, 3):
        queues.hold(number, (held,), waited=False)
    if waits is not None:
        queues.enqueue(4, (waits,))
    for number in range(5, 100):
        queues.enqueue(number, (Resource(("a", str(number))),))
    queues._root.children["a"].active = NonIterableDict(queues._root.children["a"].active)
    queues.release(3, (held,))
    assert list(queues.grant_candidates((Resource(("a",), held.mode, held.count, held.limit),), ended=True)) == expected
    assert not queues.is_ready(5, (Resource(("a", "5")),))


def test_a_claim_older_than_the_one_waiting_above_it_is_examined() -> None:  # P7
    lockstep = Lockstep()
    reader, writer = lockstep.add((Resource(("a",), R),)), lockstep.add((Resource(("b",)),))
    first = lockstep.add((Resource(("a", "x")),))
    above = lockstep.add((Resource(()),))
    second = lockstep.add((Resource(("a", "y")),))
    assert lockstep.end(reader) == [first]
    assert lockstep.end(first) == []
    assert lockstep.end(writer) == [above]
    assert lockstep.end(above) == [second]


def test_examined_claims_that_do_not_block_count_towards_the_limit() -> None:  # P10
    queues = Queues()
    for number in range(1, 51):
        queues.hold(number, (Resource(("a",), R),), waited=False)
    queues.enqueue(51, (Resource(("a",)),))
    for number in range(52, 102):
        queues.enqueue(number, (Resource(("a", str(number)), R),))
    assert sorted(queues.conflicts(60, Resource(("a", "60"), R))) == [0] * 50 + [51], "readers do not block each other"
    queues.hold(102, (Resource(("a", "b", "c"), R),), waited=False)
    assert list(queues.conflicts(51, Resource(("a",), R))) == [0] * (50 + 2), "the paths below it count, too"


def test_sibling_paths_do_not_block_each_other() -> None:
    lockstep = Lockstep()
    for name in "abc":
        lockstep.add((Resource(("x", name)),))
    assert lockstep.granted == [1, 2, 3]


def test_claims_on_a_path_are_listed_before_those_above_and_below_it() -> None:
    queues = Queues()
    for number, path in enumerate([("a", "b"), ("c",)], start=1):
        queues.hold(number, (Resource(path),), waited=False)
    for number, path in enumerate([("a",), (), ("a", "b"), ("a", "b", "c")], start=3):
        queues.enqueue(number, (Resource(path),))
    assert list(queues.overlapping(("a", "b"))) == [1, 5, 3, 4, 6]
    assert list(queues.overlapping(("z",))) == [4]


def test_an_observer_is_free_once_the_observed_grants_have_ended() -> None:
    queues, tokens = Queues(), {1: 1, 2: 2}
    queues.hold(1, (Resource(("a",), R),), waited=False)
    queues.hold(2, (Resource(("a",), R),), waited=False)
    assert not queues.is_free(("a",), 1, tokens)
    queues.release(1, (Resource(("a",), R),))
    assert queues.is_free(("a",), 1, tokens), "the other grant is newer"
    assert queues.is_free(("a", "b"), 1, tokens), "below it, too"
    assert not queues.is_free((), 1, tokens), "above it, everything must be free"
    queues.observe(3, ("a", "b"))
    queues.observe(4, ())
    assert sorted(number for queue in queues.observer_queues((Resource(("a",)),)) for number in queue) == [3, 4]
    queues.stop_observing(3, ("a", "b"))
    queues.stop_observing(4, ())
    queues.release(2, (Resource(("a",), R),))
    assert queues.is_empty()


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
def test_a_resource_covered_by_another_in_the_same_claim_is_dropped(
    resources: list[tuple[Path, Mode]], left: list[int]
) -> None:
    request = tuple(Resource(path, mode) for path, mode in resources)
    assert drop_covered(request) == tuple(request[index] for index in left)


def test_a_covering_resource_blocks_every_claim_that_the_covered_one_would_block() -> None:
    for one, other in itertools.product(SINGLES, repeat=2):
        if covers(one, other):
            for third in SINGLES:
                both, alone = NaiveQueues(), NaiveQueues()
                both.claims, alone.claims = [NaiveClaim(1, (one, other), 1)], [NaiveClaim(1, (one,), 1)]
                if third.mode != Mode.COUNT:
                    assert both.all_blockers(2, (third,)) == alone.all_blockers(2, (third,))
