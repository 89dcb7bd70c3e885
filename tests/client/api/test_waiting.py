"""`Client.waiting` reports the client's own queue positions."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import lessor
from lessor.core.limits import CLAIMS_PER_PING_MAX

from ...support.fake_service import World
from ...support.waiting import until
from ..loops import until as until_awaited


def positions(queue: list[lessor.Waiting]) -> list[tuple[str, int, int]]:
    return [(one.name, one.waiters_ahead, one.position) for one in queue]


def test_waiting_shows_how_many_waiters_are_ahead_and_updates(namespace_url: str) -> None:
    """P7: holders and waiters for other names are not counted."""
    with lessor.connect(namespace_url) as other, lessor.connect(namespace_url) as client:
        held = [other.acquire(name) for name in "xy"]
        assert other.waiting() == client.waiting() == []
        with ThreadPoolExecutor() as pool:
            first = pool.submit(other.acquire, "x")
            until(lambda: positions(other.waiting()) == [("x", 0, 1)], "the first is queued")
            below = pool.submit(client.acquire, ("x", "below"), holder="me")
            until(lambda: positions(client.waiting()) == [("x/below", 1, 2)], "it is queued behind the first")
            apart = pool.submit(client.acquire, lessor.read("y"))
            until(lambda: positions(client.waiting()) == [("x/below", 1, 2), ("y", 0, 1)], "the other is queued too")
            (one, two) = client.waiting()
            assert (one.path, one.holder, two.resources) == (("x", "below"), "me", (lessor.read("y"),))
            pool.submit(client.wait_free, "y")  # does not join the queue
            held[0].release()
            first.result(60)
            until(lambda: positions(client.waiting()) == [("x/below", 0, 1), ("y", 0, 1)], "it is the next one now")
            first.result().release()
            held[1].release()
            assert below.result(60).held
            assert apart.result(60).held
        assert client.waiting() == []


@pytest.mark.slow
def test_waiting_works_in_the_asyncio_client(namespace_url: str) -> None:
    async def scenario(endpoints: str) -> None:
        async with lessor.aio.connect(endpoints) as client:
            held = await client.acquire("x")
            waits = []
            for index in range(3):
                waits.append(asyncio.create_task(client.acquire("x")))

                async def in_line(behind: int = index) -> Any:
                    return positions(await client.waiting()) == [("x", ahead, ahead + 1) for ahead in range(behind + 1)]

                await until_awaited(in_line, "it is queued behind those before")
            waits[0].cancel()

            async def moved_up() -> Any:
                return positions(await client.waiting()) == [("x", 0, 1), ("x", 1, 2)]

            await until_awaited(moved_up, "the others have moved up")
            for wait in waits[1:]:
                await held.release()
                held = await wait
            assert await client.waiting() == []

    asyncio.run(scenario(namespace_url))


@pytest.mark.slow
def test_waiting_is_current_for_more_claims_than_one_ping_holds() -> None:
    world = World()
    holder, other, client = (world.client() for _ in range(3))
    names = [f"name-{number}" for number in range(2 * CLAIMS_PER_PING_MAX + 1)]
    for name in names:
        holder.acquire(name)
    world.run(50)
    before = other.acquire(names[-1])
    world.run(50)
    waits = [client.acquire(name) for name in names]
    world.run(50)
    assert not any(wait.done for wait in [before, *waits])
    other.abandon(before)
    world.run(50)
    result = client.begin(lambda done: client.protocol.list_waiting(on_done=done))
    world.finish(result)
    assert positions(result.value) == [(name, 0, 1) for name in names]
