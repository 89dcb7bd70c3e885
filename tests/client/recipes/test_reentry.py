"""A blocking reentrant lock belongs to a thread, which all the tasks of an event loop share."""

import asyncio
from contextlib import contextmanager

import pytest

import lessor


@contextmanager
def by_acquire(lock):
    lease = lock.acquire()
    try:
        yield lease
    finally:
        lock.release()


def by_block(lock):
    return lock


async def reenter(lock):
    with lock as lease:
        return lease


@pytest.mark.parametrize("hold", [by_block, by_acquire])
@pytest.mark.parametrize(
    "enter", [lambda lock: lock.acquire(), lambda lock: lock(lambda: None)(), lambda lock: lock.__enter__()]
)
def test_an_unrelated_task_is_refused(client, hold, enter):
    lock = client.reentrant_lock("ledger")

    async def holder(inside, may_leave):
        with hold(lock) as lease:
            inside.set()
            await may_leave.wait()
            assert lease.held

    async def main():
        await reenter(lock)  # an earlier hold gives the tasks that are started later no right
        inside, may_leave = asyncio.Event(), asyncio.Event()
        task = asyncio.create_task(holder(inside, may_leave))
        await inside.wait()
        with pytest.raises(lessor.LockMisused, match=r"another task of this thread holds.*ledger.*lessor\.aio"):
            enter(lock)
        assert lock.acquire(blocking=False) is False
        with pytest.raises(lessor.LockMisused, match="nothing to release"):
            lock.release()  # as in a `finally` that the refused `acquire` has reached
        may_leave.set()
        await task

    asyncio.run(main())
    assert client.leases() == []


def test_a_task_that_was_started_before_the_block_is_refused(client):
    lock = client.reentrant_lock("ledger")

    async def main():
        await reenter(lock)
        task = asyncio.create_task(reenter(lock))
        with lock, pytest.raises(lessor.LockMisused):
            await task

    asyncio.run(main())


@pytest.mark.parametrize("hold", [by_block, by_acquire])
def test_the_holder_and_the_tasks_that_it_starts_may_reenter(client, hold):
    lock, other = client.reentrant_lock("ledger"), client.reentrant_lock("other")

    async def main():
        with hold(lock) as lease, other:
            assert await reenter(lock) is lease
            assert await asyncio.create_task(reenter(lock)) is lease

    asyncio.run(main())


def test_a_task_that_has_reentered_may_release_after_its_parent_has_left(client):
    lock = client.reentrant_lock("ledger")

    async def child(inside, has_left):
        lock.acquire()
        inside.set()
        await has_left.wait()
        await reenter(client.reentrant_lock("other"))
        return lock.release()

    async def main():
        inside, has_left = asyncio.Event(), asyncio.Event()
        with lock:
            task = asyncio.create_task(child(inside, has_left))
            await inside.wait()
        has_left.set()
        assert await task

    asyncio.run(main())


def test_a_lock_from_outside_the_loop_or_from_an_ended_task_is_the_threads(client):
    lock = client.reentrant_lock("ledger")
    with lock as lease:
        assert asyncio.run(reenter(lock)) is lease

    async def notebook_cell():
        return lock.acquire()

    lease = asyncio.run(notebook_cell())
    assert asyncio.run(reenter(lock)) is lease
    assert lock.release()
