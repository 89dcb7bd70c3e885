"""Barriers under races, with asyncio tasks as their parties. `test_recipes.py` has the blocking API."""

import asyncio
from collections import Counter

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, LeaseLost, Unavailable
from lessor.client.aio.lease import Lease
from lessor.client.aio.recipes import barrier
from lessor.client.aio.watch import Watch
from lessor.client.sansio.protocol import Protocol
from lessor.client.shared.deadline import Deadline
from lessor.client.shared.roll import Roll

from ..loops import run_with_client, until

GATE, PRESENCE = ("b", "gate"), ("b", ".lessor-party")


@pytest.fixture
def run(node, request):
    return lambda body: run_with_client(node, request.node.name[:200], body)


@pytest.fixture
def overdue(monkeypatch):
    """Return a set of tasks. Add a party's task to make its timeout expire."""
    tasks, wait = set(), Watch.next

    async def wait_unless_overdue(watch, pause_s):
        event = await wait(watch, 0.02)
        while event is None and pause_s is None and asyncio.current_task() not in tasks:
            event = await wait(watch, 0.02)
        return event

    monkeypatch.setattr(Deadline, "expired", property(lambda _: asyncio.current_task() in tasks))
    monkeypatch.setattr(Watch, "next", wait_unless_overdue)
    monkeypatch.setattr(barrier, "LEAVE_TIMEOUT_S", 60)
    return tasks


async def arrive(client, parties):
    """Start a party, and return its task once it is present."""
    before = {view.claim for view in await client.leases()}
    task = asyncio.create_task(client.barrier("b", parties).wait())

    async def is_present():
        return task.done() or any(view.claim not in before and view.path != GATE for view in await client.leases())

    await until(is_present, "the party is present")
    return task


async def assert_nothing_is_left(client):
    assert (await client.leases(), await client.registers()) == ([], [])


def test_indexes_stay_distinct_after_a_party_has_given_up(run, overdue):
    async def body(client):
        first, second = await arrive(client, 3), await arrive(client, 3)
        overdue.add(first)
        with pytest.raises(AcquireTimeout):
            await first
        assert await asyncio.gather(second, await arrive(client, 3), await arrive(client, 3)) == [0, 1, 2]
        await assert_nothing_is_left(client)

    run(body)


def test_a_timeout_counts_the_parties_that_have_left_during_its_wait(run, overdue):
    async def give_up(party, text):
        overdue.add(party)
        with pytest.raises(AcquireTimeout, match=text) as caught:
            await party
        assert not caught.value.indefinite

    async def body(client):
        first, second, third = [await arrive(client, 5) for _ in range(3)]
        await give_up(first, "3 of 5")
        await give_up(second, "3 of 5")
        await give_up(await arrive(client, 5), "2 of 5")
        await give_up(third, "[23] of 5")
        await assert_nothing_is_left(client)

    run(body)


def test_parties_that_disagree_about_their_number_do_not_meet(run):
    async def body(client):
        larger = await arrive(client, 3)
        with pytest.raises(AcquireTimeout, match="1 of 2 parties arrived in time at the barrier 'b'"):
            await client.barrier("b", 2).wait(0.05)
        assert sorted(await asyncio.gather(larger, *[client.barrier("b", 3).wait() for _ in range(2)])) == [0, 1, 2]

    run(body)


def test_excess_parties_pass_in_whole_rounds(run, overdue):
    async def body(client):
        parties = [asyncio.create_task(client.barrier("b", 4).wait()) for _ in range(14)]
        outcomes = asyncio.as_completed(parties)
        assert Counter([await next(outcomes) for _ in range(12)]) == dict.fromkeys(range(4), 3)
        overdue.update(parties)
        for outcome in outcomes:
            with pytest.raises(AcquireTimeout, match="2 of 4"):
                await outcome
        await assert_nothing_is_left(client)

    run(body)


@pytest.fixture
def paused_write(monkeypatch):
    """Return two events: a party has listed the others and is about to write, and it may go on."""
    listed, resume, write = asyncio.Event(), asyncio.Event(), Lease.write

    async def pause(*arguments):
        listed.set()
        await resume.wait()
        return await write(*arguments)

    monkeypatch.setattr(Lease, "write", pause)
    return listed, resume


def test_a_party_that_has_been_counted_cannot_give_up(run, overdue, paused_write):
    listed, resume = paused_write

    async def body(client):
        async def is_leaving():
            return any(view.waiting for view in await client.describe(GATE))

        parties = await arrive(client, 2), await arrive(client, 2)
        await listed.wait()
        overdue.update(parties)
        await until(is_leaving, "a party waits for the gate")
        resume.set()
        assert await asyncio.gather(*parties) == [0, 1]
        await assert_nothing_is_left(client)

    run(body)


def test_a_party_that_has_lost_the_gate_cannot_open_a_round_again(run, paused_write):
    listed, resume = paused_write

    async def body(client):
        parties = await arrive(client, 2), await arrive(client, 2)
        await listed.wait()
        await client.break_lease((await client.describe(GATE))[0].token, "its holder is paused")
        resume.set()
        assert await asyncio.gather(*parties) == [0, 1]
        await assert_nothing_is_left(client)

    run(body)


def test_a_full_barrier_opens_once_its_gate_is_free(run, monkeypatch):
    async def body(client):
        refused, try_acquire = asyncio.Event(), client.try_acquire

        async def note(*arguments, **options):
            try:
                return await try_acquire(*arguments, **options)
            finally:
                refused.set()

        monkeypatch.setattr(client, "try_acquire", note)
        gate = await client.acquire(GATE)
        parties = await arrive(client, 2), await arrive(client, 2)
        await refused.wait()
        await gate.release()
        assert await asyncio.gather(*parties) == [0, 1]

    run(body)


def test_a_timeout_is_indefinite_while_the_gate_is_held(run, monkeypatch):
    monkeypatch.setattr(barrier, "LEAVE_TIMEOUT_S", 0)

    async def body(client):
        gate = await client.acquire(GATE)
        with pytest.raises(AcquireTimeout, match=r"1 of 1 .* locked") as caught:
            await client.barrier("b", 1).wait(0)
        assert caught.value.indefinite
        assert [view.token for view in await client.leases()] == [gate.token]

    run(body)


def test_giving_up_leaves_nothing_behind_when_the_gate_does_not_respond(run, monkeypatch):  # P10
    async def body(client):
        acquire = client.acquire

        async def fail_at_gate(resource, **options):
            if resource.path == GATE:
                raise Unavailable("no response", indefinite=True)
            return await acquire(resource, **options)

        monkeypatch.setattr(client, "acquire", fail_at_gate)
        with pytest.raises(AcquireTimeout) as caught:
            await client.barrier("b", 2).wait(0)
        assert not caught.value.indefinite
        await assert_nothing_is_left(client)

    run(body)


def test_a_party_that_has_lost_its_lease_does_not_pass_with_the_others(run):  # P9
    async def body(client):
        lost = await arrive(client, 2)
        await client.break_lease((await client.describe(PRESENCE))[0].token, "it is not counted")
        assert await asyncio.gather(await arrive(client, 2), await arrive(client, 2)) == [0, 1]
        with pytest.raises(LeaseLost):
            await lost

    run(body)


def test_parties_of_an_older_release_are_reported(run, caplog):
    async def body(client):
        await client.acquire(lessor.read("b", "here"))
        with pytest.raises(AcquireTimeout, match=r"1 of 2 .* 1 more .* upgrade"):
            await client.barrier("b", 2).wait(0)
        assert "upgrade" in caplog.text

    run(body)


def test_a_crowd_neither_takes_turns_nor_describes_the_others(run, monkeypatch):
    sent, dispatch = Counter(), Protocol.dispatch

    def count(self, operation, **options):
        sent[type(operation).__name__] += 1
        return dispatch(self, operation, **options)

    async def body(client):
        assert sorted(await asyncio.gather(*[client.barrier("b", 50).wait() for _ in range(50)])) == list(range(50))

    monkeypatch.setattr(Protocol, "dispatch", count)
    monkeypatch.setattr(Lease, "write", lambda *it, write=Lease.write: sent.update(["write"]) or write(*it))
    run(body)
    assert (sent["write"], sent["Describe"], sent["ReadClaims"]) == (1, 0, 0)


def test_too_many_parties_are_refused(one):
    with pytest.raises(BadRequest, match="10,000"):
        one.barrier("b", 10_001)


def test_a_round_keeps_its_indexes_when_the_name_is_used_with_fewer_parties():
    roll = Roll().admit([11, 12, 13, 14], 4).admit([13, 15, 16, 17], 2)
    assert [Roll.decode(roll.encode()).find_index(claim) for claim in (13, 15, 16, 17)] == [2, 0, 1, None]
