"""`Lock.cancel` ends all waits of that lock object, from any thread, with a definite outcome in the error."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import lessor
from lessor import AcquireCancelled
from lessor.actors.embedded import Embedded

from ...support.sockets import free_port
from ...support.waiting import until


@pytest.fixture
def holder(node: Embedded, request: pytest.FixtureRequest) -> Iterator[lessor.Client]:
    with lessor.connect(node.endpoints, request.node.name[:200]) as connected:
        yield connected


def wait_for_waiter(client: lessor.Client) -> None:
    until(lambda: any(view.waiting for view in client.describe("x")), "somebody waits")


def test_entering_a_lock_while_another_thread_leaves_it_works(holder: lessor.Client) -> None:
    """A wait is finished as soon as it is granted, but its caller has yet to discard it."""
    lock = holder.lock(lessor.units("x", 1, limit=2))
    leaving = threading.Thread(target=lock.__exit__, args=(None, None, None))
    first = lock.__enter__()
    acquire = holder._acquire

    def acquire_as_another_leaves(*arguments: Any, **options: Any) -> lessor.Lease:
        lease = acquire(*arguments, **options)
        leaving.start()
        leaving.join()
        return lease

    holder._acquire = acquire_as_another_leaves
    with lock as lease:
        assert (first.held, lease.held) == (False, True)


@pytest.mark.usefixtures("long_grace_periods")
def test_cancel_fails_waiting_threads_and_frees_their_queue_positions(node: Embedded, holder: lessor.Client) -> None:
    errors: list[AcquireCancelled] = []
    with lessor.connect(node.endpoints, holder.namespace) as client:
        lock, other = client.lock("x"), client.lock("x")

        def wait() -> None:
            with pytest.raises(AcquireCancelled, match="'x'") as caught, lock:
                pass
            errors.append(caught.value)

        with holder.lock("x"):
            threads = [threading.Thread(target=wait) for _ in range(2)]
            for thread in threads:
                thread.start()
            until(lambda: sum(view.waiting for view in holder.describe("x")) == 2, "both wait")
            assert not other.cancel(), "another object for the same name"
            assert lock.cancel()
            for thread in threads:
                thread.join(60)
            assert [error.indefinite for error in errors] == [False, False]
            assert [view.waiting for view in holder.describe("x")] == [False]
        assert not lock.cancel(), "nobody waits any more"
        with lock as lease:
            assert lease.held, "and it can be used again"
            assert not lock.cancel()
            assert lease.held


def test_a_wait_for_an_unreachable_service_can_be_cancelled() -> None:
    with lessor.connect(f"tcp://127.0.0.1:{free_port()}") as client:
        lock = client.lock("x")
        errors: list[AcquireCancelled] = []

        def wait() -> None:
            with pytest.raises(AcquireCancelled) as caught:
                lock.__enter__()
            errors.append(caught.value)

        thread = threading.Thread(target=wait)
        thread.start()
        until(lock.cancel, "it waits")
        thread.join(60)
        assert not errors[0].indefinite, "no request was ever sent"


@pytest.mark.usefixtures("long_grace_periods")
def test_tasks_and_threads_can_cancel_a_waiting_task(node: Embedded, holder: lessor.Client) -> None:
    async def main() -> None:
        async with lessor.aio.connect(node.endpoints, holder.namespace) as client:
            lock = client.lock("x")

            async def wait() -> None:
                async with lock:
                    pass

            for from_a_thread in (False, True):
                with holder.lock("x"):
                    waits = asyncio.create_task(wait())
                    await asyncio.to_thread(wait_for_waiter, holder)
                    assert await asyncio.to_thread(lock.cancel) if from_a_thread else lock.cancel()
                    with pytest.raises(AcquireCancelled) as caught:
                        await waits
                    assert not caught.value.indefinite
                    assert [view.waiting for view in await asyncio.to_thread(holder.describe, "x")] == [False]
            assert not lock.cancel()
            async with lock as lease:
                assert lease.held

    asyncio.run(main())
