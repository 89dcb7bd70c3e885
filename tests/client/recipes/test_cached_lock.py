"""The cached lock against a real node. The simulator checks its timing."""

import asyncio
import gc
import pickle
import subprocess
import sys
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, ClientClosed, LeaseLost, LockMisused
from lessor.actors.embedded import Embedded
from lessor.recipes import CachedLock

from ...support.timeouts import EXTEND_CLOSE_TIMEOUTS
from ...support.waiting import until
from ..loops import Client, run_with_client

Background = Callable[..., Future[Any]]

KEEP: dict[str, Any] = {"ttl": 600, "idle": 600, "tenure": 600}
"""No stall of the test machine makes such a lock give up its lease."""


def token_of(lock: CachedLock) -> int:
    with lock as lease:
        assert lease.held
        return lease.token


def count_turns(client: lessor.Client | Client) -> int:
    return sum(len(cache._turns) for cache in client._connection.protocol.lease_caches.values())


@pytest.mark.slow
def test_consecutive_blocks_share_a_token_and_the_name_stays_held(one: lessor.Client, other: lessor.Client) -> None:
    token = token_of(one.cached_lock("x", **KEEP))
    gc.collect()
    assert token_of(one.cached_lock("x", **KEEP)) == token
    assert other.try_acquire("x") is None


def test_a_waiter_gets_an_idle_lease_and_fences_off_its_token(one: lessor.Client, other: lessor.Client) -> None:
    lock = one.cached_lock(("x", "y"), **KEEP)
    with lock as stale:
        stale.write(b"first")
    with other.lock("x", timeout=60) as taken, pytest.raises(lessor.LessorError):
        stale.write(b"late")
    with lock as lease:
        assert stale.token < taken.token < lease.token
        assert lease.erase()


def test_a_waiter_does_not_get_the_lease_during_a_block(
    one: lessor.Client, other: lessor.Client, background: Background
) -> None:
    with one.cached_lock("x", ttl=600, idle=0, tenure=0) as lease:
        waiter = background(other.acquire, "x")
        assert lease.contended.wait(60)
        assert one.validate(lease.token)
    assert waiter.result(60).held


def test_an_unused_lease_is_released_and_nothing_is_retained(one: lessor.Client) -> None:
    token_of(one.cached_lock("x", idle=0.01))
    until(lambda: not one.leases() and not one._connection.protocol.lease_caches, "the lease and the cache are gone")


def test_threads_take_turns_in_order_of_arrival(one: lessor.Client, background: Background) -> None:
    lock, order = one.cached_lock("x", **KEEP), list[int]()
    with lock:
        waiters = []
        for index in range(5):
            waiters.append(background(lock(order.append), index))
            until(lambda: count_turns(one) == len(waiters) + 1, "the thread is queued")
        assert order == []
    lock(order.append)(5)
    assert order == [0, 1, 2, 3, 4, 5]


@pytest.mark.slow
def test_a_timeout_covers_local_and_remote_holders(
    one: lessor.Client, other: lessor.Client, background: Background
) -> None:
    for timeout in (0, 0.01):
        with one.cached_lock("x", **KEEP) as lease, pytest.raises(AcquireTimeout, match="in this process"):
            background(token_of, one.cached_lock("x", timeout=timeout, **KEEP)).result(60)
        assert token_of(one.cached_lock("x", timeout=timeout, **KEEP)) == lease.token
    with other.lock("x"), pytest.raises(AcquireTimeout):
        token_of(one.cached_lock("x", timeout=0, **KEEP))
    assert count_turns(one) == 0


def test_nesting_is_refused_and_an_exception_retires_the_lease(one: lessor.Client) -> None:
    lock = one.cached_lock("x", **KEEP)
    token = token_of(lock)
    with pytest.raises(LockMisused, match="nested"), lock, one.cached_lock("x", **KEEP):
        pytest.fail("two blocks at once")
    assert token_of(lock) > token


def test_the_late_write_of_a_cancelled_block_is_fenced_off(node: Embedded) -> None:  # P5
    async def body(client: Client) -> None:
        lock = client.cached_lock("x", **KEEP)
        with pytest.raises(TimeoutError):  # noqa: PT012
            async with asyncio.timeout(None) as timeout, lock as cancelled:
                timeout.reschedule(0)
                await asyncio.Event().wait()
        async with lock as lease:
            assert lease.token > cancelled.token
            with pytest.raises(lessor.LessorError):
                await cancelled.write(b"late")

    run_with_client(node, "cached fencing", body)


def test_a_lease_lost_between_blocks_is_replaced(one: lessor.Client, other: lessor.Client) -> None:
    lock = one.cached_lock("x", **KEEP)
    with lock as lease:
        pass
    other.release(lease.token)
    assert lease.lost.wait(60)
    assert token_of(lock) > lease.token


def test_a_lease_lost_in_a_block_raises_and_the_next_block_still_waits(
    one: lessor.Client, other: lessor.Client, background: Background
) -> None:
    lock = one.cached_lock("x", **KEEP)
    with pytest.raises(LeaseLost), lock as lease:  # noqa: PT012
        other.release(lease.token)
        assert lease.lost.wait(60)
        following = background(token_of, lock)
        until(lambda: count_turns(one) == 2, "the thread is queued")
        assert one.leases() == []
    assert following.result(60) > lease.token


@pytest.mark.slow
@pytest.mark.parametrize("spoil", [lambda lease: lease.release(wait=False), lambda lease: lease.share()])
def test_a_released_or_downgraded_lease_is_not_reused(one: lessor.Client, spoil: Callable[[Any], object]) -> None:
    lock = one.cached_lock("x", **KEEP)
    with lock as lease:
        spoil(lease)
    assert token_of(lock) > lease.token


@pytest.mark.slow
def test_closing_the_client_releases_the_lease_and_fails_local_waiters(
    one: lessor.Client, other: lessor.Client, background: Background
) -> None:
    lock = one.cached_lock("x", **KEEP)
    with pytest.raises(lessor.LeaseLost, match="client was closed"), lock:  # noqa: PT012 - the block's end raises
        waiter = background(token_of, lock)
        until(lambda: count_turns(one) == 2, "the thread is queued")
        one.close()
        assert isinstance(waiter.exception(60), ClientClosed)
        assert other.leases() == []
    with pytest.raises(ClientClosed):
        token_of(lock)


@pytest.mark.slow
def test_deadlock_detection_ignores_the_lease(make: Callable[..., lessor.Client], background: Background) -> None:
    one, other = make(detect_deadlocks=True), make(detect_deadlocks=True)
    with one.cached_lock("x", **KEEP) as lease:

        def hold_y_and_wait_for_x() -> None:
            with other.lock("y"):
                other.acquire("x")

        waiter = background(hold_y_and_wait_for_x)
        assert lease.contended.wait(60)
        with pytest.raises((AcquireTimeout, lessor.Unavailable)):  # not DeadlockDetected
            one.acquire("y", timeout=0.05)
    waiter.result(60)


def test_a_block_can_end_in_another_thread_or_be_abandoned(one: lessor.Client, background: Background) -> None:
    lock, stack = one.cached_lock("x", timeout=60, **KEEP), ExitStack()
    token = stack.enter_context(lock).token
    background(stack.close).result(60)
    assert lock.__enter__().token == token
    background(lock.__exit__, None, None, None).result(60)
    with pytest.raises(LockMisused):
        lock.__exit__(None, None, None)
    ExitStack().enter_context(lock)
    gc.collect()
    assert token_of(lock) > token


def test_a_pickled_lock_works_and_a_dropped_client_is_collected(node: Embedded) -> None:
    client = lessor.connect(node.endpoints, "dropped cached lock")
    token = token_of(client.cached_lock("x", idle=0))
    copy = pickle.loads(pickle.dumps(client.cached_lock("x", idle=0)))
    connection = weakref.ref(client._connection)
    del client
    until(lambda: gc.collect() >= 0 and connection() is None, "the client is collected")
    assert token_of(copy) > token
    copy._client.get().close()


@pytest.mark.parametrize("options", [{"idle": -1}, {"tenure": None}, {"ttl": 0}, {"timeout": "soon"}])
def test_invalid_arguments_fail_at_once(one: lessor.Client, options: dict[str, Any]) -> None:
    with pytest.raises(BadRequest, match=next(iter(options))):
        one.cached_lock("x", **options)


FORKS = """
import os, signal, sys, lessor
client = lessor.connect(sys.argv[1], "cached fork")
lock = client.cached_lock("x", ttl=600, idle=600, tenure=600)
try:
    with lock as lease:
        child = os.fork()
except lessor.LeaseLost as error:
    assert not child and error.loss is lessor.Loss.FORK
    signal.alarm(60)
    with lock as own:
        print(own.token > lease.token, flush=True)
    client.close()
    os._exit(0)
print(os.waitpid(child, 0)[1], lease.held)
"""


@pytest.mark.deep
def test_a_forked_child_does_not_use_its_parents_lease(node: Embedded) -> None:
    command = [sys.executable, "-W", "ignore", "-c", EXTEND_CLOSE_TIMEOUTS + FORKS, node.endpoints]
    assert subprocess.run(command, capture_output=True, text=True, timeout=200, check=True).stdout == "True\n0 False\n"


COUNTS = """
import os, sys, lessor
from concurrent.futures import ThreadPoolExecutor
def count(_):
    with client.cached_lock("x", ttl=600, idle=0.001) as lease:
        total, token = map(int, os.pread(file, 40, 0).split())
        assert token <= lease.token
        os.pwrite(file, b"%20d%20d" % (total + 1, lease.token), 0)
file = os.open(sys.argv[2], os.O_RDWR)
with lessor.connect(sys.argv[1], "cached counter", session_timeout=600) as client, ThreadPoolExecutor(4) as pool:
    list(pool.map(count, range(400)))
"""


@pytest.mark.deep
def test_threads_of_several_processes_lose_no_update(node: Embedded, tmp_path: Path) -> None:  # P3, P5
    counter = tmp_path / "counter"
    counter.write_text("0 0")
    command = [sys.executable, "-c", EXTEND_CLOSE_TIMEOUTS + COUNTS, node.endpoints, counter]
    with ExitStack() as stack:
        workers = [stack.enter_context(subprocess.Popen(command)) for _ in range(3)]
        for worker in workers:
            stack.callback(worker.kill)
        assert [worker.wait(200) for worker in workers] == [0, 0, 0]
    assert int(counter.read_text().split()[0]) == 1200


# --- asyncio ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_task_cancelled_at_any_step_passes_its_turn_on(node: Embedded) -> None:
    async def body(client: Client) -> None:
        inside: list[str] = []

        for tenure in (0, 600):
            lock = client.cached_lock("x", ttl=600, idle=600, tenure=tenure)

            @lock
            async def work(name: str) -> None:
                assert not inside
                inside.append(name)
                try:
                    await asyncio.sleep(0)
                finally:
                    inside.pop()

            for steps in range(12):
                for victim in range(2):
                    tasks = [asyncio.create_task(work(name)) for name in "abc"]
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    tasks[victim].cancel()
                    results = await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), 60)
                    assert all(result is None or isinstance(result, asyncio.CancelledError) for result in results)
                    assert count_turns(client) == 0
        await (await client.acquire("x", timeout=60)).release()

    run_with_client(node, "cached cancellation", body)


@pytest.mark.slow
def test_a_task_that_never_yields_still_lets_a_waiter_in(node: Embedded, background: Background) -> None:
    """The event loop cannot receive the notice, so only the tenure ends the lease."""

    async def body(client: Client) -> None:
        lock = client.cached_lock("x", tenure=0.05)
        with lessor.connect(node.endpoints, client.namespace) as other:
            async with lock:
                waiter = background(lambda: other.acquire("x", timeout=60).release())
            while not waiter.done():
                async with lock as lease:
                    assert lease.held
            assert waiter.result()

    run_with_client(node, "cached busy loop", body)


def test_tasks_are_served_in_order_and_cannot_nest(node: Embedded) -> None:
    async def body(client: Client) -> None:
        lock, order = client.cached_lock("x", **KEEP), list[tuple[int, int]]()

        async def work(index: int) -> None:
            async with lock as lease:
                with pytest.raises(LockMisused):
                    async with lock:
                        pytest.fail("two blocks at once")
                await asyncio.sleep(0)
                order.append((index, lease.token))

        await asyncio.gather(*map(work, range(5)))
        assert order == [(index, order[0][1]) for index in range(5)]

    run_with_client(node, "cached order", body)
