"""A blocking lock never waits forever for a lease that only the event loop which it blocks could release."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack

import pytest

import lessor
from lessor.client.runtime.task_ids import current_thread_id
from lessor.client.shared import client_ref, task_leases
from lessor.client.shared.settings import location as settings
from lessor.core.wire.commands import FOREVER

from ...support.tiers import mostly_slow
from ...support.waiting import until


@pytest.fixture(autouse=True)
def default_client(node, client, monkeypatch):
    """Two explicit clients would count as separate parties."""
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", client.namespace)
    monkeypatch.setattr(settings, "_configured", None)
    yield
    client_ref._pool.clear()


async def acquire(lock):
    await lock.acquire()
    return lock


async def enter_stack(own):
    await (stack := AsyncExitStack()).enter_async_context(lock := own.lock("x"))
    return stack, lock


async def resume(own):
    return await own.resume((await own.acquire("x")).ticket())


async def drop(own):
    await own.acquire("x")


HOLDS = {
    "lock": lambda own: acquire(own.lock("x")),
    "default lock": lambda _: acquire(lessor.aio.lock("x")),
    "lock_any": lambda own: acquire(own.lock_any(["x"])),
    "reentrant": lambda own: acquire(own.reentrant_lock("x")),
    "semaphore": lambda own: acquire(own.semaphore("x", 1)),
    "acquire": lambda own: own.acquire("x"),
    "try_acquire": lambda own: own.try_acquire("x"),
    "resume": resume,
    "a lease that was dropped": drop,
    "exit stack": enter_stack,
}


def wait_beside(hold, client):
    """Block a loop in which a task has called `hold`. If the blocking lock waits, `client` ends the task's lease."""
    has_ended = threading.Event()

    def release_for_waiter():
        until(lambda: has_ended.is_set() or len(client.describe("x")) == 2, "the blocking lock waits or is refused")
        if not has_ended.is_set():
            client.release(next(view.token for view in client.describe("x") if not view.waiting))

    async def main():
        async with lessor.aio.connect() as own:
            _held = await asyncio.create_task(hold(own))
            with ThreadPoolExecutor(1) as pool:
                pool.submit(release_for_waiter)
                try:
                    with lessor.lock("x") as lease:
                        return lease.held
                finally:
                    has_ended.set()

    return asyncio.run(main())


@pytest.mark.parametrize("kind", mostly_slow(HOLDS))
def test_a_blocking_lock_is_refused_beside_a_lease_of_its_loop(client, kind):
    with pytest.raises(lessor.LockMisused, match=r"async with lessor\.aio\.lock"):
        wait_beside(HOLDS[kind], client)


async def hand_over(own):
    lease = await own.acquire("x")
    return lease, lease.ticket()


async def acquire_blocking(_):
    (lock := lessor.lock("x")).acquire()
    return lock


ENDS_WITHOUT_THE_LOOP = {
    "a ticket": hand_over,
    "a blocking lock, which any thread may release": acquire_blocking,
    "detached": lambda own: own.acquire("x", detached=True),
    "no renewal": lambda own: own.acquire("x", ttl=600, auto_renew=False),
    "max_hold": lambda own: own.acquire("x", max_hold=600),
    "progress_timeout": lambda own: own.acquire("x", progress_timeout=600),
}


@pytest.mark.parametrize("kind", mostly_slow(ENDS_WITHOUT_THE_LOOP))
def test_a_blocking_lock_waits_for_a_lease_that_can_end_without_its_loop(client, kind):
    assert wait_beside(ENDS_WITHOUT_THE_LOOP[kind], client)


def test_an_idle_cached_lock_and_a_lease_of_another_loop_refuse_nothing():
    async def connect_and_check():
        async with lessor.aio.connect() as own:
            async with own.cached_lock("x", idle=600, tenure=600):
                assert find_enclosing()
            assert not find_enclosing()

    async def connect_and_acquire():
        return (own := lessor.aio.connect()), await own.acquire("y")

    def find_enclosing():
        return task_leases.find_enclosing(current_thread_id(), lease.namespace, FOREVER)

    with asyncio.Runner() as earlier:
        other, lease = earlier.run(connect_and_acquire())
        asyncio.run(connect_and_check())
        earlier.run(other.close())
