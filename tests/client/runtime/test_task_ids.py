"""Threads and tasks get IDs that are never reused, unlike Python's own."""

import asyncio
import runpy
import threading

import pytest

import lessor
from lessor.actors.embedded import Embedded
from lessor.client.aio.task_id import current_task_id as task_number
from lessor.client.runtime import task_ids
from lessor.client.sync.task_id import current_task_id as thread_number

from ...support.waiting import until


def run_in_thread(work: object) -> None:
    thread = threading.Thread(target=work)  # type: ignore[arg-type]
    thread.start()
    thread.join(60)


def test_thread_numbers_are_stable_and_never_reused() -> None:
    found: list[tuple[int, int]] = []
    for _ in range(50):
        run_in_thread(lambda: found.append((thread_number(), thread_number())))
    assert len({one for one, _ in found}) == 50
    assert all(one == two for one, two in found)


def test_successive_processes_of_one_session_do_not_share_numbers() -> None:
    found = [next(runpy.run_path(task_ids.__file__, run_name=task_ids.__name__)["task_id_counter"]) for _ in range(20)]
    assert len({*found}) == 20


def test_task_numbers_are_stable_and_never_reused() -> None:
    async def read_ids() -> tuple[int, int]:
        return task_number(), task_number()

    async def main() -> list[tuple[int, int]]:
        return [await asyncio.create_task(read_ids()) for _ in range(50)]

    found = asyncio.run(main())
    assert len({one for one, _ in found}) == 50
    assert all(one == two != 0 for one, two in found)


@pytest.mark.slow
def test_a_finished_task_causes_no_false_deadlock(node: Embedded) -> None:
    """A lease acquired in a finished task is not attributed to a new task at the same memory address."""

    async def once(one: lessor.aio.Client, other: lessor.aio.Client, number: int) -> None:
        x, y = f"x{number}", f"y{number}"
        has_y = asyncio.Event()

        async def waits_for_x() -> None:
            async with other.lock(y):
                has_y.set()
                async with other.lock(x):
                    pass

        has_x = await asyncio.create_task(one.acquire(x))
        waiting = asyncio.create_task(waits_for_x())
        await has_y.wait()
        while not any(view.waiting for view in await one.describe(x)):
            pass
        wants_y = asyncio.create_task(one.acquire(y))
        while not any(view.waiting for view in await one.describe(y)):
            assert not wants_y.done(), "it was refused although there is no cycle"
        await has_x.release()
        await waiting
        await (await wants_y).release()

    async def main() -> None:
        async with (
            lessor.aio.connect(node.endpoints, "tasks", detect_deadlocks=True) as one,
            lessor.aio.connect(node.endpoints, "tasks", detect_deadlocks=True) as other,
        ):
            for number in range(10):
                await once(one, other, number)

    asyncio.run(main())


def test_a_new_thread_does_not_inherit_the_reentrant_lock_of_a_finished_one(node: Embedded) -> None:
    entered: list[object] = []
    with lessor.connect(node.endpoints, "threads") as client:
        lock = client.reentrant_lock("x")
        run_in_thread(lock.acquire)

        def enter() -> None:
            try:
                entered.append(lock.acquire(timeout=0))
            except lessor.AcquireTimeout:
                entered.append(None)

        for _ in range(10):
            run_in_thread(enter)
        until(lambda: len(entered) == 10, "all have tried")
    assert entered == [None] * 10
