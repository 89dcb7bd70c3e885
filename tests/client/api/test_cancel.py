"""Cancelling the asyncio client at any await leaves nothing held and nothing queued."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import asynccontextmanager
from typing import Any

import pytest

import lessor
from lessor.actors.embedded import Embedded

from ...support.tiers import mostly_deep, mostly_slow
from ..loops import Client, until

MOMENTS = ["while waiting", "when the result is ready"]


class CancelledAt:
    """Runs a coroutine and cancels its task at the given await."""

    def __init__(self, body: Coroutine[Any, Any, None], number: int, moment: str) -> None:
        self.body, self.number, self.moment = body, number, moment
        self.awaits = 0

    def __await__(self) -> Generator[Any, Any]:
        task = asyncio.current_task()
        assert task is not None
        steps = self.body.__await__()
        value, error = None, None
        while True:
            try:
                future = steps.throw(error) if error is not None else steps.send(value)
            except StopIteration:
                return
            if self.awaits == self.number:
                if future is None or self.moment == MOMENTS[0]:
                    asyncio.get_running_loop().call_soon(task.cancel)
                else:
                    future.add_done_callback(lambda _: task.cancel())  # runs before the task's own callback
            self.awaits += 1
            value, error = None, None
            try:
                value = yield future
            except BaseException as thrown:  # noqa: BLE001 - it is passed on
                error = thrown


@asynccontextmanager
async def contended(client: Client, name: str) -> AsyncIterator[None]:
    """Hold the name with another client until somebody queues for it."""
    lease = await client.acquire(name)

    async def release_once_contended() -> None:
        async with asyncio.timeout(60):
            while not any(view.waiting for view in await client.describe(name)):
                pass
        await lease.release()

    releasing = asyncio.create_task(release_once_contended())
    try:
        yield
    finally:
        releasing.cancel()
        await asyncio.gather(releasing, return_exceptions=True)
        await lease.release()


async def with_lock(client: Client) -> None:
    async with client.lock("x", ttl=30, cancel_on_loss=True) as lease:
        await lease.renew()
        await client.describe("x")


async def acquire_and_release(client: Client) -> None:
    lease = await client.try_acquire("x", ttl=30)
    assert lease is not None
    try:
        await lease.renew(60)
    finally:
        await lease.release()


async def wait_in_queue(client: Client) -> None:
    async with (
        lessor.aio.connect(client._connection.protocol.endpoints, client.namespace) as other,
        contended(other, "x"),
        client.lock("x", timeout=30),
    ):
        await client.leases()


async def acquire_timeout(client: Client) -> None:
    async with client.lock("x"):
        with pytest.raises(
            (lessor.AcquireTimeout, lessor.Unavailable)
        ):  # the latter if it is not even acknowledged in time
            await client.acquire("x", timeout=0.05)


async def resume_ticket(client: Client) -> None:
    lease = await client.acquire("x", ttl=30)
    try:
        async with await client.resume(lease.ticket()) as again:
            await again.renew()
    finally:
        await lease.release()


async def close_client(client: Client) -> None:
    await client.acquire("x")
    await client.acquire("y", ttl=None)
    await client.close()


@pytest.mark.parametrize("moment", mostly_slow(MOMENTS))
@pytest.mark.parametrize(
    "body",
    mostly_deep(
        mostly_slow([with_lock, acquire_and_release, wait_in_queue, acquire_timeout, resume_ticket, close_client])
    ),
)
def test_cancelling_at_any_await_leaves_nothing_behind(
    node: Embedded, body: Callable[[Client], Coroutine[Any, Any, None]], moment: str
) -> None:
    number = 0
    while asyncio.run(cancelled_at(node, body, number, moment)) > number:
        number += 1
    assert number >= 3, "each await of the body was tried"


async def cancelled_at(
    node: Embedded, body: Callable[[Client], Coroutine[Any, Any, None]], number: int, moment: str
) -> int:
    """Return the number of awaits before the body ended."""
    namespace = uuid.uuid4().hex
    async with asyncio.timeout(60), lessor.aio.connect(node.endpoints, namespace) as observer:
        client = lessor.aio.connect(node.endpoints, namespace)
        steps = CancelledAt(body(client), number, moment)

        async def run() -> None:
            await steps

        task = asyncio.create_task(run())
        await asyncio.gather(task, return_exceptions=True)
        if body is close_client:
            await client.close()
        error = None if task.cancelled() else task.exception()
        assert error is None, error
        await until(lambda: nothing_held(observer), f"nothing is left after a cancellation at await {number}")
        await until(lambda: knows_no_lease(client), "and its client knows of none")
        await client.close()
        return steps.awaits


async def knows_no_lease(client: Client) -> bool:
    await asyncio.sleep(0)
    return not client._connection.protocol.leases


async def nothing_held(observer: Client) -> bool:
    return not await observer.leases()
