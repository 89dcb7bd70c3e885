"""Nothing stays open or held because an event loop has ended, been closed or been dropped."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings

from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until

LOCKS = {
    "default": lambda _: lessor.aio.lock("x", ttl=600),
    "lock": lambda client: client.lock("x", ttl=600, wait_for_release=False),
    "semaphore": lambda client: client.semaphore("x", 1, ttl=600),
    "reentrant": lambda client: client.reentrant_lock("x", ttl=600),
    "cached": lambda client: client.cached_lock("x", ttl=600, idle=600, tenure=600),
}


@pytest.fixture(autouse=True)
def explicit(node, client, monkeypatch):
    monkeypatch.setattr(settings, "_configured", None)
    lessor.configure(node.endpoints, client.namespace, session_timeout=600, description=client.namespace)
    explicit = lessor.aio.connect(node.endpoints, client.namespace, session_timeout=600)
    yield explicit
    asyncio.run(explicit.close())
    client_ref._pool.clear()


def default_sessions(client):
    gc.collect()
    return sum(session.description == client.namespace for session in client.sessions())


async def use(lock):
    async with lock:
        pass


@pytest.mark.parametrize("kind", mostly_slow(LOCKS))
@pytest.mark.parametrize("in_flight", mostly_deep(mostly_slow([False, True])))
def test_the_end_of_a_loop_leaves_nothing_held(client, explicit, kind, in_flight):
    lock, tasks = LOCKS[kind](explicit), []

    async def main():
        await use(lock)
        if in_flight:
            tasks.append(asyncio.create_task(use(lock)))
            await asyncio.sleep(0)

    for _ in range(2):
        asyncio.run(main())
        until(lambda: not client.leases(), "nothing is held")
    tasks.clear()
    until(lambda: not default_sessions(client), "the default client is closed")


@pytest.mark.slow
@pytest.mark.parametrize("threads", [False, True])
def test_loops_that_are_never_closed_do_not_accumulate_clients(client, threads):
    with ExitStack() as stack:
        for _ in range(5):
            run = stack.enter_context(closing(asyncio.new_event_loop())).run_until_complete
            if threads:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(run, use(lessor.aio.lock("x"))).result()
            else:
                run(use(lessor.aio.lock("x")))
        until(lambda: default_sessions(client) == 1, "only the last client remains")


@pytest.mark.slow
@pytest.mark.parametrize("ended", [False, True])
def test_a_lease_that_the_program_keeps_outlives_its_loop(client, ended):
    lock = lessor.aio.lock("kept", ttl=600)
    with closing(asyncio.new_event_loop()) as loop:
        run = asyncio.run if ended else loop.run_until_complete
        run(lock.acquire())
        asyncio.run(use(lessor.aio.lock("x")))
        until(lambda: default_sessions(client) == 1, "the other client is closed")
        assert client.try_acquire("kept") is None
        run(lock.release())
    assert client.leases() == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["default", "lock"])
def test_a_waiter_in_a_closed_loop_is_withdrawn(client, explicit, kind):
    async def start_waiting():
        task = asyncio.create_task(use(LOCKS[kind](explicit)))
        while len(await explicit.describe("x")) < 2:
            assert not task.done()

    with client.acquire("x", ttl=600):
        with closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(start_waiting())
        asyncio.run(use((lessor.aio if kind == "default" else explicit).lock("y")))
        until(lambda: not default_sessions(client) and len(client.leases()) == 1, "nobody waits")


def test_a_release_between_two_loops_is_sent_by_the_second(client, explicit):
    asyncio.run(explicit.acquire("x", ttl=600))._release_in_background()
    asyncio.run(explicit.ping())
    until(lambda: not client.leases(), "it is released")
