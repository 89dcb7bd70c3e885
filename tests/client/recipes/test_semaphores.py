"""The limit of a semaphore can change while it is in use, and one call takes all units that are free."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.waiting import until
from ..loops import Client, run_with_client


def test_the_limit_of_a_semaphore_can_change_while_it_is_in_use(
    one: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    one.create_semaphore("s", 2, b"data")
    held = [one.acquire(lessor.units("s")) for _ in range(2)]
    waiting = background(lambda: one.acquire(lessor.units("s", 2)))
    until(one.waiting, "it is queued")
    with pytest.raises(lessor.SemaphoreInUse, match=r"2 units.*'s'"):
        one.resize_semaphore("s", 1)
    assert one.resize_semaphore("s", 4)
    held.append(waiting.result(60))
    assert not one.resize_semaphore("s", 4)
    assert one.resize_semaphore("s", 2), "fewer than are held"
    (found,) = one.semaphores()
    assert (found.limit, found.units, found.data) == (2, 4, b"data")
    held.pop().release()
    assert one.try_acquire(lessor.units("s")) is None
    held.pop().release()
    held.append(one.acquire(lessor.units("s"), timeout=0))
    with pytest.raises(lessor.NoSuchSemaphore):
        one.resize_semaphore("other", 1)
    with pytest.raises(lessor.BadRequest, match="limit must be between 1 and"):
        one.resize_semaphore("s", 0)
    one.delete_semaphore("s", force=True)


def test_all_free_units_are_taken_in_one_step(one: lessor.Client) -> None:
    pool = one.semaphore("s", 5)
    two = pool.acquire(2)
    rest = pool.try_acquire_free()
    assert rest is not None
    assert rest.resources[0].count == 3
    assert pool.try_acquire_free() is None
    rest.shrink(1)
    again = pool.try_acquire_free(data=b"d")
    assert again is not None
    assert [(view.resources[0].count, view.data) for view in one.describe("s")] == [(2, b""), (1, b""), (2, b"d")]
    assert [pool.release() for _ in range(3)] == [True, True, True]
    assert not two.held
    with one.lock("t"):
        assert one.semaphore("t", 5).try_acquire_free() is None
    with pytest.raises(lessor.NoSuchSemaphore):
        one.semaphore("u").try_acquire_free()


@pytest.mark.slow
def test_any_thread_may_release_and_each_release_frees_one_lease(
    one: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:
    pool, together = one.semaphore("s", 8), threading.Barrier(8)
    for _ in range(8):
        pool.acquire()

    def release() -> bool:
        together.wait(60)
        return pool.release()

    assert [each.result(60) for each in [background(release) for _ in range(8)]] == [True] * 8
    assert one.describe("s") == []
    with pytest.raises(lessor.LockMisused, match="no lease was acquired"):
        pool.release()


def test_a_task_releases_what_another_one_acquired_for_it(node: Embedded) -> None:
    async def body(client: Client) -> None:
        pool = client.semaphore("s", 2)
        await asyncio.create_task(pool.acquire())
        assert await pool.release()
        assert await client.describe("s") == []

    run_with_client(node, "released by another task", body)


def test_a_release_for_another_thread_never_frees_units_that_may_be_in_use(
    one: lessor.Client, background: Callable[..., "Future[Any]"]
) -> None:  # P3
    pool = one.semaphore("s", 9)
    own = pool.acquire()
    lost, small, large = [background(pool.acquire, count).result(60) for count in (1, 1, 3)]
    with pool as scoped:
        assert pool.release()
        assert not own.held, "its own comes first"
        one.break_lease(lost.token, "for a test")
        assert not pool.release(), "then one that is lost"
        with pytest.raises(lessor.LockMisused, match="different numbers of units"):
            pool.release()
        assert large.release()
        assert pool.release()
        assert (small.held, scoped.held) == (False, True)
