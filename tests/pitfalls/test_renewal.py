"""Bugs in other lock clients where renewal stops mid-work, stops silently, or outlives failed work (P4, P8)."""

import asyncio
import signal
import threading
from collections import Counter
from collections.abc import Sequence

import pytest

import lessor
from lessor import LeaseState, Loss
from lessor.actors.embedded import Embedded
from lessor.core.wire.commands import Renew
from lessor.core.wire.requests import Redirect, Request, Response
from lessor.core.wire.results import TOO_MANY, Failed

from ..support.fake_service import Hop, World
from ..support.timeouts import escalating_timeouts
from ..support.waiting import until
from .conftest import Run
from .worlds import TTL_MS, disconnect, held, pause, queued, requests, states

HOLD_THE_GIL = """
import ctypes, sys, lessor
client = lessor.connect(sys.argv[1], sys.argv[2])
lease = client.acquire("x", ttl=TTL, keeper="process")
while not lease._keeper._shared[0] and lease.held:
    pass
ctypes.PyDLL(None).usleep(int(2_000_000 * TTL))
print(lease.held, lease.release())
"""


@pytest.mark.deep
def test_dask_loses_its_lease_while_the_task_holds_the_gil(run: Run) -> None:
    """Dask renews its semaphore in the worker's interpreter, so a task that holds the GIL loses its slot."""
    results = (run(f"TTL = {ttl}\n{HOLD_THE_GIL}") for ttl in escalating_timeouts(1.5))
    assert any((done.stdout.split(), done.stderr) == (["True", "True"], "") for done in results)


def test_dask_task_continues_after_its_renewals_stopped() -> None:
    """Without a keeper process, the client notices the loss as soon as its code runs again."""
    world = World()
    client, other = world.client(), world.client()
    lease = held(client)
    waiting = queued(other)
    pause(client, 2 * TTL_MS)
    assert (lease.state, lease.loss, client.held_leases()) == (LeaseState.LOST, Loss.EXPIRED, [])
    assert other.holds(waiting.lease)


@pytest.mark.deep
def test_agno_worker_blocks_its_own_renewals(node: Embedded, namespace: str, client: lessor.Client) -> None:
    """agno and Prefect renew in the event loop that the work blocks. Here a thread renews, or a keeper."""

    async def outlives(ttl: float) -> bool:
        async with lessor.aio.connect(node.endpoints, namespace) as ours:
            lease = await ours.acquire("x", ttl=ttl, keeper="process")
            while not lease._keeper._shared[0] and lease.held:  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0)
            first = sum(view.deadline_local_ms for view in client.describe("x"))

            def is_ended_or_renewed() -> bool:
                ends = [view.deadline_local_ms for view in client.describe("x")]
                return not ends or ends[0] > first + 1_000 * ttl

            until(is_ended_or_renewed, "it was renewed after its ttl")  # this blocks the event loop
            return lease.held and await lease.release()

    assert any(asyncio.run(outlives(ttl)) for ttl in escalating_timeouts(1.5))


def test_prefect_run_is_killed_by_one_failed_renewal() -> None:
    """In Prefect a single failed renewal ended the flow."""
    world = World()
    client = world.client()
    lease = held(client)
    lost: list[Hop] = []

    def drop_one(hop: Hop) -> Sequence[float]:
        if requests(hop, Renew) and not lost:
            lost.append(hop)
            return ()
        return (1.0,)

    world.delivery = drop_one
    world.run(3 * TTL_MS)
    assert lost
    assert (states(client), client.held_leases()) == ([], [lease]), "the holder is not disturbed"


def test_prefect_flow_crashes_during_a_short_outage() -> None:
    """An outage shorter than the ttl crashed the flow. Here the lease is in jeopardy, and then held again."""
    world = World()
    client = world.client()
    lease = held(client)
    disconnect(client)
    world.run(TTL_MS * 3 // 4)
    world.heal()
    world.run(TTL_MS)
    assert states(client) == [LeaseState.JEOPARDY, LeaseState.HELD]
    assert client.holds(lease)


@pytest.mark.slow
def test_python_redis_lock_stops_renewing_after_one_error() -> None:
    """python-redis-lock's thread ends after one ConnectionError. Here renewal continues after many errors."""
    world = World()
    client = world.client()
    lease = held(client)
    turns: Counter[int] = Counter()

    def fail(node: int, request: Request) -> object:
        """Let three of four renewals fail at each node, followers too."""
        if not isinstance(request.operation, Renew):
            return None
        turns[node] += 1
        turn = turns[node]
        if turn % 4 == 0:
            return None
        if turn % 4 == 1:
            cluster = world.service.state.header.cluster
            return Response(request.number, world.service.clock_ms(world.now), Failed(TOO_MANY, "full"), cluster)
        if turn % 4 == 2:
            client.lose_connection(1)
        return Redirect(request.number, 0, "", indefinite=False)

    world.service.reply = fail
    for _ in range(20):
        world.run(TTL_MS)
        client.protocol.receive(world.service.endpoints[1], b"no packet", client.now_ms)
        client.turn()
    assert turns.total() > 40
    assert client.held_leases() == [lease]


def test_kubernetes_renews_after_the_work_has_failed(client: lessor.Client) -> None:
    """In the Python client the callback raises, its thread ends, and the renewal continues forever."""

    def work() -> None:
        with client.lock("x", ttl=600):
            raise ValueError("the work has failed")

    def guarded() -> None:
        with pytest.raises(ValueError, match="the work has failed"):
            work()

    thread = threading.Thread(target=guarded)
    thread.start()
    thread.join(60)
    assert client.describe("x") == []


TERMINATED = """
import sys, threading, lessor
client = lessor.connect(sys.argv[1], sys.argv[2])
lease = client.acquire("x", ttl=0.3, auto_renew=False, on_lost="terminate")
threading.Event().wait(60)
"""


@pytest.mark.slow
def test_kubernetes_pod_continues_after_losing_its_leadership(run: Run) -> None:
    """There the election's `run` returns, but the worker thread keeps the process alive."""
    assert run(TERMINATED).returncode == -signal.SIGTERM


def test_kubernetes_renews_for_a_leader_whose_work_hangs() -> None:
    """Work can hang without an error. With `progress_timeout` there is no renewal without `lease.progress()`."""
    world = World()
    client, other = world.client(), world.client()
    lease = held(client, progress_ms=5_000)
    waiting = queued(other)
    for _ in range(10):
        world.run(3_000)
        client.protocol.now_ms = client.now_ms
        client.protocol.record_progress(lease)
        client.turn()
    assert client.holds(lease)
    world.finish(waiting)
    assert lease.loss is Loss.NO_PROGRESS


def test_python_redis_lock_and_hazelcast_have_no_maximum_hold_time() -> None:
    """Users asked python-redis-lock for a limit of renewals, and Hazelcast for a lease time. Here it is `max_hold`."""
    world = World()
    client, other = world.client(), world.client()
    lease = held(client, max_hold_ms=2 * TTL_MS)
    waiting = queued(other)
    world.finish(waiting)
    assert lease.loss is Loss.MAX_HOLD
    assert 2 * TTL_MS <= waiting.at <= 2 * TTL_MS + 100
