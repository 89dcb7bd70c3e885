"""`Lease.contended` and `Lease.on_contended`, in both APIs."""

import asyncio
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest

import lessor
from lessor.actors.embedded import Embedded


def test_a_holder_yields_to_a_waiter(node: Embedded, client: lessor.Client) -> None:
    calls: queue.SimpleQueue[lessor.Lease] = queue.SimpleQueue()
    with lessor.connect(node.endpoints, client.namespace) as other, ThreadPoolExecutor() as pool:
        with client.read_lock("users") as lease:
            lease.on_contended(calls.put)
            assert other.try_acquire(("users", "1")) is None
            assert not lease.contended.is_set()
            waiter = pool.submit(other.acquire, ("users", "1"), timeout=60)
            assert lease.contended.wait(60)
            assert calls.get(timeout=60).token == lease.token
            lease.on_contended(calls.put)
            assert calls.get(timeout=60).held
        assert waiter.result().token > lease.token


def test_an_asyncio_callback_releases_the_lease(node: Embedded) -> None:
    async def release(lease: lessor.aio.Lease) -> None:
        await lease.release()

    async def main() -> None:
        async with lessor.aio.connect(node.endpoints, "contention") as client:
            lease = await client.acquire("x")
            lease.on_contended(release)
            waiter = asyncio.create_task(client.acquire("x", timeout=60))
            await asyncio.wait_for(lease.contended.wait(), 60)
            assert not (await waiter).contended.is_set()

    asyncio.run(main())


@pytest.mark.parametrize("callback", [None, lambda: None, asyncio.sleep])
def test_a_callback_that_cannot_run_is_rejected(client: lessor.Client, callback: None) -> None:
    with client.lock("x") as lease, pytest.raises(lessor.BadRequest, match="callback"):
        lease.on_contended(callback)  # type: ignore[arg-type]
