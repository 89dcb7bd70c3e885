"""Thousands of waiters of one client get a lock in the order of their claims (P7)."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster

TIMEOUT_S = 300.0
"""Long enough for a stalled machine: a client that loses its session would lose its positions in the queue."""

pytestmark = [pytest.mark.deep, pytest.mark.timeout(900)]


@pytest.fixture
def endpoints() -> Iterator[str]:
    """Run the node in its own process, where it does not compete with the waiters for the GIL."""
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        yield cluster.endpoints


def test_500_threads_get_one_lock_in_order(endpoints: str) -> None:
    count, claims = 500, []

    def work() -> None:
        with client.lock("x") as lease:
            claims.append(lease._record.claim)

    with (
        lessor.connect(endpoints, request_timeout=TIMEOUT_S, session_timeout=TIMEOUT_S) as client,
        ThreadPoolExecutor(count) as pool,
        client.acquire("x", ttl=TIMEOUT_S),
    ):
        futures = [pool.submit(work) for _ in range(count)]
        while sum(view.waiting for view in client.leases()) < count:
            assert not any(future.done() for future in futures)
    assert (len(claims), claims) == (count, sorted(claims))


def test_5000_tasks_get_one_lock_in_order(endpoints: str) -> None:
    count, claims = 5_000, []

    async def work(client: lessor.aio.Client) -> None:
        async with client.lock("x") as lease:
            claims.append(lease._record.claim)

    async def main() -> None:
        async with lessor.aio.connect(endpoints, request_timeout=TIMEOUT_S, session_timeout=TIMEOUT_S) as client:
            gate = await client.acquire("x", ttl=TIMEOUT_S)
            tasks = [asyncio.create_task(work(client)) for _ in range(count)]
            while sum(view.waiting for view in await client.leases()) < count:
                assert not any(task.done() for task in tasks)
            await gate.release()
            await asyncio.gather(*tasks)

    asyncio.run(main())
    assert (len(claims), claims) == (count, sorted(claims))
