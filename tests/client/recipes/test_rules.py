"""Rules shared by the blocking and the asyncio recipes: tasks to try, deadlines."""

import random
from typing import Any

import pytest

import lessor
from lessor import BadRequest
from lessor.client.sansio.watch import Missed
from lessor.client.shared.deadline import Deadline
from lessor.client.shared.pool import Candidates, Pool
from lessor.core.wire.events import Event


def ended(*names: str, kind: str = "released") -> Event:
    first, *others = [(name,) for name in names]
    return Event(1, 1, 0, kind, "n", first, 1, 1, 1, "me", 0, tuple(others))


def drain(candidates: Candidates) -> str:
    tried = []
    while batch := candidates.peek(3):
        candidates.drop(batch)
        tried += batch
    return "".join(name for (name,) in tried)


def test_all_names_are_tried_in_random_order() -> None:
    orders = {drain(Candidates(Pool(list("abcdefghij")), random.Random(seed))) for seed in range(20)}
    assert len(orders) > 10
    assert {"".join(sorted(order)) for order in orders} == {"abcdefghij"}


def test_a_name_is_tried_again_only_if_it_may_be_free() -> None:
    drain(candidates := Candidates(Pool(list("abcde"))))
    for event in (ended("a", "d"), ended("e"), ended("e", kind="granted"), ended("elsewhere")):
        candidates.handle_event(event)
    assert drain(candidates) == "ad"
    assert drain(candidates) == "", "each is tried once for each hint"
    candidates.handle_event(Missed(1, 2))
    assert sorted(drain(candidates)) == list("abcde")


@pytest.mark.parametrize("sweep_every", [1, 2, 7, 1000])
@pytest.mark.parametrize("batch", [1, 4, 64])
def test_every_free_name_gets_its_turn_however_often_a_sweep_begins(batch: int, sweep_every: int) -> None:
    for size in (*range(1, 14), 65, 130):
        pool, rng = Pool(map(str, range(size))), random.Random(size)
        candidates = Candidates(pool, rng)
        for free in ({*rng.sample(pool.paths, 1 + size // 4)}, pool.members):
            served = set()
            for turn in range(1, 3 * size + 1):
                granted = None
                while granted is None:
                    offered = candidates.peek(batch)
                    assert offered
                    granted = next((path for path in offered if path in free), None)
                    candidates.drop(offered, granted)
                served.add(granted)
                candidates.give_back(granted)
                if not turn % sweep_every:
                    candidates.add_all()
            assert served == free


@pytest.mark.parametrize(("names", "capacity"), [([], 1), (["a"], 0), (["a"], True), (["a"], 1.5)])
def test_a_share_without_tasks_or_capacity_is_refused(names: list[str], capacity: Any) -> None:
    with pytest.raises(BadRequest):
        lessor.connect("tcp://127.0.0.1:7411").workers(names, capacity)  # it never connects


def test_a_deadline_is_shared_by_all_waits() -> None:
    now = [100.0]
    deadline = Deadline(lambda: now[0], 5)
    now[0] = 104.0
    assert (
        deadline.remaining(),
        deadline.remaining_at_most(10),
        deadline.remaining_at_most(0.5),
        deadline.expired,
    ) == (1, 1, 0.5, False)
    now[0] = 106.0
    assert (deadline.remaining(), deadline.expired) == (0, True)
    assert Deadline(lambda: now[0], None).remaining() is None
