"""Rules shared by the blocking and the asyncio recipes: tasks to try, deadlines."""

import random
from dataclasses import dataclass, field
from typing import Any

import pytest

from lessor import BadRequest
from lessor.client.sansio.watch import Missed
from lessor.client.shared.recipes import Deadline, TaskAllocator
from lessor.core.wire.events import Event


@dataclass(eq=False)
class Task:
    """Stands in for a lease."""

    name: str
    held: bool = True
    path: tuple[str, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.path = (self.name,)


def ended(*names: str, kind: str = "released") -> Event:
    first, *others = [(name,) for name in names]
    return Event(1, 1, 0, kind, "n", first, 1, 1, 1, "me", 0, tuple(others))


def share(*names: str, capacity: int = 2) -> TaskAllocator:
    return TaskAllocator(names, capacity, random.Random(1))


def test_all_tasks_are_tried_in_random_order() -> None:
    names = [f"job-{n}" for n in range(10)]
    orders = {tuple(TaskAllocator(names, 4, random.Random(seed)).pop_candidates()) for seed in range(20)}
    assert len(orders) > 10
    assert {tuple(sorted(map(str, order))) for order in orders} == {tuple(sorted(names))}


def test_grants_beyond_the_capacity_are_returned() -> None:
    tasks = [Task("a"), Task("b"), Task("c")]
    mine = share("a", "b", "c")
    mine.pop_candidates()
    assert mine.accept(tasks) == tasks[2:]
    assert (mine.held, list(mine.won)) == (tasks[:2], tasks[:2])


def test_a_worker_tries_tasks_only_if_it_has_room_and_they_may_be_free() -> None:
    a, b, c = Task("a"), Task("b"), Task("c")
    mine = share("a", "b", "c", "d", "e")
    mine.pop_candidates()
    mine.accept([a, b, c])
    assert mine.pop_candidates() == []
    mine.handle_event(ended("d"))
    mine.handle_event(ended("e", kind="granted"))
    mine.handle_event(ended("elsewhere"))
    a.held = False
    mine.prune()
    assert sorted(map(str, mine.pop_candidates())) == ["a", "c", "d"]
    assert mine.pop_candidates() == [], "each is tried once for each hint"


@pytest.mark.parametrize("event", [None, Missed(1, 2)])
def test_after_a_gap_or_a_long_idle_period_all_other_tasks_are_tried(event: Any) -> None:
    a = Task("a")
    mine = share("a", "b", "c")
    mine.pop_candidates()
    mine.accept([a])
    mine.handle_event(event)
    assert sorted(map(str, mine.pop_candidates())) == ["b", "c"]


def test_a_task_lost_before_it_was_handed_out_is_tried_again() -> None:
    a = Task("a")
    mine = share("a", "b")
    mine.pop_candidates()
    mine.accept([a])
    a.held = False
    mine.prune()
    assert (mine.held, list(mine.won), mine.pop_candidates()) == ([], [], ["a"])


@pytest.mark.parametrize(("names", "capacity"), [([], 1), (["a"], 0), (["a"], True), (["a"], 1.5)])
def test_a_share_without_tasks_or_capacity_is_refused(names: list[str], capacity: Any) -> None:
    with pytest.raises(BadRequest):
        TaskAllocator(names, capacity)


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
