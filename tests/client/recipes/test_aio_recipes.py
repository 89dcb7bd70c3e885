"""The asyncio recipes against a real node, focusing on awaiting and cancellation."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import lessor
from lessor import BadRequest, LeaseLost
from lessor.actors.embedded import Embedded
from lessor.recipes import SKIPPED, LeadershipChanged, aio

from ...support.tiers import mostly_slow
from ...support.timeouts import timed_out_async
from ..loops import Body, Client, run_with_client, until

SOON_S = 45.0


@pytest.fixture
def run(node: Embedded, request: pytest.FixtureRequest) -> Callable[[Body], None]:
    return lambda body: run_with_client(node, request.node.name[:200], body)


def connect_another(node: Embedded, client: Client) -> Client:
    return lessor.aio.connect(node.endpoints, client.namespace, holder="other")


async def soon(what: Awaitable[Any]) -> Any:
    async with asyncio.timeout(SOON_S):
        return await what


def test_semaphores_and_reentrant_locks_belong_to_a_task(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        pool, lock = client.semaphore("s", 2), client.reentrant_lock("x")
        order: list[str] = []

        async def work(name: str) -> None:
            async with pool, lock as outer, lock as inner:
                assert outer is inner
                order.append(name)
                await asyncio.sleep(0)
                order.append(name)

        await soon(asyncio.gather(*[work(name) for name in "abcd"]))
        assert [order[n] == order[n + 1] for n in range(0, 8, 2)] == [True] * 4
        assert (await pool.acquire(2, timeout=0)).held
        assert await pool.release()

    run(body)


@pytest.mark.slow
def test_semaphore_leases_take_max_hold_and_on_lost(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        pool, lost = client.semaphore("s", 2), asyncio.Event()
        for acquire in (pool.acquire, pool.try_acquire):
            lost.clear()
            lease = await acquire(max_hold=0.2, on_lost=lambda _: lost.set())
            assert lease is not None
            await soon(lost.wait())
            assert lease.loss is lessor.Loss.MAX_HOLD

    run(body)


def test_a_task_can_release_only_its_own_acquisitions(run: Callable[[Body], None]) -> None:
    """P3."""

    async def body(client: Client) -> None:
        pool, lock = client.semaphore("s", 2), client.reentrant_lock("x")

        async def other() -> None:
            for unheld in (pool, lock):
                with pytest.raises(BadRequest):
                    await unheld.release()

        async with pool as unit, await lock.acquire(timeout=SOON_S) as first:
            await soon(asyncio.create_task(other()))
            assert (unit.held, first.held) == (True, True)
        async with await lock.acquire(timeout=SOON_S) as second:
            assert second.token > first.token

    run(body)


def test_an_election_passes_from_one_leader_to_the_next(run: Callable[[Body], None], node: Embedded) -> None:
    async def body(client: Client) -> None:
        async with connect_another(node, client) as other, other.election("e").observe() as seen:
            assert await anext(seen) is None
            async with await client.election("e").campaign(b"1") as leading:
                assert (await soon(anext(seen))).value == b"1"
                await leading.proclaim(b"2")
                assert (await soon(anext(seen))).value == b"2"
                campaign = asyncio.create_task(other.election("e").campaign(b"3"))
                await until(lambda: waiting(client, "e"), "it is queued")
            assert (await soon(anext(seen))).value == b"3"
            assert (await soon(campaign)).token > leading.token

    run(body)


async def waiting(client: Client, name: str) -> bool:
    return any(view.waiting for view in await client.describe(name))


def test_a_cancelled_candidate_leaves_the_queue(run: Callable[[Body], None], node: Embedded) -> None:
    async def body(client: Client) -> None:
        async with connect_another(node, client) as other, await client.election("e").campaign():
            campaign = asyncio.create_task(other.election("e").campaign())
            await until(lambda: waiting(client, "e"), "it is queued")
            campaign.cancel()
            await asyncio.wait([campaign])

            async def gone() -> bool:
                return not await waiting(client, "e")

            await until(gone, "it has left the queue")

    run(body)


def test_a_stable_leadership_body_is_cancelled_when_another_candidate_leads(
    run: Callable[[Body], None], node: Embedded
) -> None:
    """Juju's WithStableLeadership."""

    async def body(client: Client) -> None:
        async with connect_another(node, client) as other:
            leading = await client.election("e").campaign()
            started, steps = asyncio.Event(), []

            async def work() -> None:
                async with other.stable_leadership("e"):
                    steps.append("in")
                    started.set()
                    await asyncio.Event().wait()

            working = asyncio.create_task(work())
            await soon(started.wait())
            await leading.proclaim(b"no change")
            await leading.resign()
            with pytest.raises(LeadershipChanged):
                await soon(working)
            assert (steps, working.cancelled(), working.cancelling()) == (["in"], False, 0)

    run(body)


@pytest.mark.slow
def test_a_stable_leadership_can_be_entered_again_and_ends_when_its_watch_fails(
    run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Client) -> None:
        async def fail(*_: object) -> None:
            raise BadRequest("of a service that is of another version")

        scope = client.stable_leadership("e")
        for _ in range(2):
            async with await client.election("e").campaign() as leading, scope:
                assert scope.leader is not None
                assert scope.leader.token == leading.token
        leading = await client.election("e").campaign()
        with pytest.raises(LeadershipChanged, match="of another version"):  # noqa: PT012
            async with scope:
                monkeypatch.setattr(client, "_list_first_holders", fail)
                await leading.resign()
                await soon(asyncio.Event().wait())

    run(body)


def test_a_cancellation_from_outside_passes_through_a_stable_leadership(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        started = asyncio.Event()

        async def work() -> None:
            async with client.stable_leadership("e"):
                started.set()
                await asyncio.Event().wait()

        working = asyncio.create_task(work())
        await soon(started.wait())
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working
        with pytest.raises(ZeroDivisionError):
            async with client.stable_leadership("e"):
                raise ZeroDivisionError

    run(body)


@pytest.mark.slow
def test_barriers_open_for_all_parties_except_cancelled_ones(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        barrier = client.barrier("b", 3)
        cancelled_waiter = asyncio.create_task(barrier.wait())

        async def one_is_here() -> bool:
            return len(await client.describe(("b", ".lessor-party"))) == 1

        await until(one_is_here, "it is here")
        cancelled_waiter.cancel()
        await asyncio.wait([cancelled_waiter])
        await timed_out_async(lambda timeout: barrier.wait(timeout=timeout))
        for _ in range(3):
            assert sorted(await soon(asyncio.gather(*[barrier.wait() for _ in range(3)]))) == [0, 1, 2]
        assert await client.registers() == []

        async def both() -> None:
            async with client.double_barrier("d", 2):
                pass

        await soon(asyncio.gather(both(), both()))

    run(body)


def test_a_party_lists_its_members(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        party = client.party("p")
        async with party.observe() as seen:
            assert await anext(seen) == []
            async with await party.join(b"a"), await party.join(b"b"):
                assert [member.data for member in await party.members()] == [b"a", b"b"]
                async for members in seen:
                    if len(members) == 2:
                        break

    run(body)


@pytest.mark.slow
def test_workers_share_tasks_and_leave_nothing_when_cancelled(run: Callable[[Body], None], node: Embedded) -> None:
    async def body(client: Client) -> None:
        jobs = [f"job-{number}" for number in range(10)]
        async with connect_another(node, client) as other:
            first, second = client.workers(jobs, 4), other.workers(jobs, 10)
            held = [await soon(anext(first)) for _ in range(4)]
            rest = [await soon(anext(second)) for _ in range(6)]
            assert sorted(lease.name for lease in [*held, *rest]) == jobs
            waiting = asyncio.create_task(second.take())
            await asyncio.sleep(0)
            await held[0].release()
            assert (await soon(waiting)).name == held[0].name
            waiting = asyncio.create_task(second.take())
            await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            await second.close()
            await first.close()

    run(body)


@pytest.mark.parametrize("turns", mostly_slow(range(12)))
def test_a_cancelled_take_holds_only_what_the_worker_lists(run: Callable[[Body], None], turns: int) -> None:
    async def body(client: Client) -> None:
        await client.revision()
        worker = client.workers(["a", "b"], 2)
        taking = asyncio.create_task(worker.take())
        for _ in range(turns):
            await asyncio.sleep(0)
        taking.cancel()
        await asyncio.wait([taking])

        async def all_are_listed() -> bool:
            listed = {lease.name for lease in worker.held}
            return {view.name for view in await client.leases()} == listed

        await until(all_are_listed, "the held tasks are listed")
        await worker.close()

    run(body)


def test_closing_a_worker_during_take_releases_its_late_grants(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        worker = client.workers(["a", "b"], 2, ttl=600)
        taken = asyncio.create_task(worker.take())
        await asyncio.sleep(0)  # its first claim is on its way
        await worker.close()
        assert await soon(taken) is None
        assert worker.held == []
        await until(lambda: no_leases(client), "all are released")

    run(body)


def test_a_cancelled_worker_releases_its_tasks_and_its_pending_claim(
    run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Client) -> None:
        original = aio.Workers._keep

        def cancelled(worker: Any, lease: Any) -> None:
            taken.cancel()  # while it waits for the second task
            original(worker, lease)

        monkeypatch.setattr(aio.Workers, "_keep", cancelled)
        monkeypatch.setattr("lessor.client.aio.recipes.workers.CONCURRENT_CLAIMS_MAX", 1)
        async with client.workers(["a", "b", "c", "d"], 2, ttl=600) as worker:
            taken = asyncio.create_task(worker.take())
            with pytest.raises(asyncio.CancelledError):
                await soon(taken)
        await until(lambda: no_leases(client), "all are released")

    run(body)


async def no_leases(client: Client) -> bool:
    return not await client.leases()


def test_a_cancelled_take_releases_its_first_grants(
    run: Callable[[Body], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(client: Client) -> None:
        monkeypatch.setattr("lessor.client.aio.recipes.workers.CONCURRENT_CLAIMS_MAX", 1)
        worker = client.workers(["a", "b"], 2)
        attempt, granted = worker._search.try_several, asyncio.Event()

        async def slow(*arguments: Any, **options: Any) -> Any:
            if worker.held:
                granted.set()
                await asyncio.Event().wait()
            return await attempt(*arguments, **options)

        monkeypatch.setattr(worker._search, "try_several", slow)
        taking = asyncio.create_task(worker.take())
        await soon(granted.wait())
        taking.cancel()
        await asyncio.wait([taking])
        await until(lambda: no_leases(client), "all are released")
        await worker.close()

    run(body)


def test_a_singleton_runs_once_at_a_time_and_is_cancelled_on_loss(run: Callable[[Body], None]) -> None:
    async def body(client: Client) -> None:
        started = asyncio.Event()

        @client.singleton("job")
        async def job() -> None:
            started.set()
            await asyncio.Event().wait()

        running = asyncio.ensure_future(job())
        await soon(started.wait())
        assert await job() is SKIPPED
        [view] = await client.leases()
        await client.break_lease(view.token, "a test")
        with pytest.raises(LeaseLost):
            await soon(running)

    run(body)


def test_a_short_job_is_not_repeated_and_needs_no_client(
    run: Callable[[Body], None], node: Embedded, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)

    @aio.singleton(request.node.name, min_hold=3600)
    async def job() -> str:
        return "ran"

    async def body(_: Client) -> None:
        assert [await job(), await job()] == ["ran", SKIPPED]

    run(body)
