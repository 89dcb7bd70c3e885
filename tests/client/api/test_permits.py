"""Combined limits, permits and floods, in both APIs. `test_conformance.py` explains how these tests run."""

import asyncio
import operator
import pickle
from contextlib import nullcontext
from dataclasses import replace
from functools import reduce
from unittest.mock import Mock

import pytest

import lessor
from lessor import AcquireTimeout, BadRequest, ClientClosed, LockMisused
from lessor.client.sansio.cluster import History
from lessor.client.sansio.protocol import Protocol
from lessor.client.shared.refusals import FLOOD_REFUSALS
from lessor.client.sync.permit_requests import PermitRequest

from ...support.waiting import until
from .test_conformance import api, call, outcome, scenario  # noqa: F401 - `api` is a fixture
from .test_mark_calls import sent  # noqa: F401 - a fixture

# ruff: noqa: F811 - tests take the imported fixtures as arguments


def hourly(client, name, limit, cost=1, timeout=0):
    return client.rate_limit(name, limit, per="1h", cost=cost, timeout=timeout)


def take(api, limit):
    return api.inside(limit, lambda permit: permit)


@pytest.fixture
def frozen(monkeypatch):
    """Stop the clock by which a flood is recognized, so that a stall cannot end one."""
    for package in ("aio", "sync"):
        monkeypatch.setattr(f"lessor.client.{package}.permit_requests.now_ms", lambda: 0)


@scenario
async def test_combined_limits_take_one_request_and_a_refusal_uses_up_none(api, sent):
    requests, tokens = hourly(api.client, "requests", 5, timeout=None), hourly(api.client, "tokens", 100, cost=60)
    assert [permit.remaining for permit in await take(api, requests & tokens)] == [4, 40]
    with pytest.raises(AcquireTimeout, match="'tokens' has reached its limit of 100 per 3600 s"):
        await take(api, requests & tokens)
    assert len(sent) == 2
    assert (await take(api, requests)).remaining == 3


@scenario
async def test_a_permit_is_adjusted_up_and_down_and_given_back(api):
    permit = await take(api, hourly(api.client, "tokens", 100, cost=60))
    assert isinstance(permit, api.module.Permit)
    assert 3000 < permit.reset_after <= 3600
    for cost, remaining in [(10, 90), (150, 0), (0, 100)]:
        assert (await call(permit.adjust, cost), permit.remaining) == (True, remaining)
    assert await call(permit.adjust, 0) is False
    assert await outcome(permit.adjust, 1) is LockMisused
    assert {await outcome(permit.adjust, cost) for cost in (-1, 1.5, None, True)} == {BadRequest}


def test_a_permit_is_not_adjusted_in_another_cluster(client, monkeypatch):
    with hourly(client, "x", 5) as permit:
        monkeypatch.setattr(Protocol, "history", History(7, 1))
        assert not permit.adjust(5)


def test_a_decorator_computes_each_name_and_cost(client):
    @hourly(client, lambda user: ("requests", user), 9) & hourly(client, "tokens", 10, lambda prompt: len(prompt))  # noqa: PLW0108 - matched by name
    def ask(user, prompt):
        return user, prompt

    assert [ask("ann", "four"), ask(prompt="", user="bob")] == [("ann", "four"), ("bob", "")]
    with pytest.raises(AcquireTimeout, match="can never fit"):
        ask("ann", "x" * 11)
    with hourly(client, "tokens", 10) & hourly(client, ("requests", "ann"), 9) as permits:
        assert [permit.remaining for permit in permits] == [4, 7]
    with pytest.raises(BadRequest, match="the cost function needs the argument 'text'"):
        hourly(client, "x", 1, lambda text: text)(ask)


@scenario
async def test_a_combination_that_could_not_work_is_reported(api):
    first = hourly(api.client, "a", 1)
    for second in (first, hourly(api.module, "b", 1), hourly(api.client, "b", 1, cost=lambda: 1)):
        assert await outcome(api.inside, first & second) is BadRequest
    assert await outcome(reduce, operator.and_, [first] * 9) is BadRequest
    with pytest.warns(RuntimeWarning, match="never used"):
        first & hourly(api.client, "b", 1)


@scenario
async def test_a_combination_can_be_pickled(api):
    limit = pickle.loads(pickle.dumps(hourly(api.module, "a", 1) & hourly(api.module, "b", 2)))
    assert [permit.remaining for permit in await take(api, limit)] == [0, 1]


def test_a_call_does_not_start_if_one_permit_had_ended_when_it_learned_of_them(client, monkeypatch):
    def lose_first_permit(*arguments):
        monkeypatch.setattr(PermitRequest, "_check_result", check_result)
        status = check_result(*arguments)
        return replace(status, permits=status.permits[1:])

    check_result = PermitRequest._check_result
    monkeypatch.setattr(PermitRequest, "_check_result", lose_first_permit)
    with hourly(client, "a", 1, timeout=60) & hourly(client, "b", 3, cost=2, timeout=60) as permits:
        assert [permit.remaining for permit in permits] == [0, 1]


def test_stale_permits_are_given_back_before_the_call_queues_again(client, monkeypatch):
    usable_until = Mock(side_effect=lambda *_: 0 if usable_until.call_count == 1 else float("inf"))
    monkeypatch.setattr(Protocol, "permit_usable_until_ms", usable_until)
    calls = 0
    while not usable_until.called:  # only a permit that was waited for can be stale
        with client.rate_limit("fast", 1, per=0.1) & hourly(client, "slow", 100, timeout=None) as (_, permit):
            calls += 1
    until(lambda: permit.adjust(1) and permit.remaining == 100 - calls, "only the calls that ran are counted")


@pytest.mark.usefixtures("frozen")
@scenario
async def test_a_flood_is_refused_by_the_client_until_it_gives_a_permit_back(api, sent):
    limit = hourly(api.client, "x", 1)
    permit = await take(api, limit)
    assert {await outcome(api.inside, limit) for _ in range(100)} == {AcquireTimeout}
    assert await outcome(api.inside, hourly(api.client, "y", 1) & limit) is AcquireTimeout
    assert len(sent) == 1 + FLOOD_REFUSALS
    await call(permit.adjust, 0)
    await take(api, limit)


@pytest.mark.usefixtures("frozen")
def test_a_flood_does_not_refuse_a_call_that_may_wait_or_hide_a_closed_client(node, client):
    with lessor.connect(node.endpoints, client.namespace) as flooded, hourly(client, "x", 1) as permit:
        for name in ("x", "y") * (FLOOD_REFUSALS + 1):
            with pytest.raises(AcquireTimeout), hourly(flooded, name, 1), hourly(flooded, name, 1):
                pass
        permit.adjust(0)
        with hourly(flooded, "x", 1, timeout=60):
            pass
    with pytest.raises(ClientClosed), hourly(flooded, "y", 1):
        pass


@pytest.mark.usefixtures("frozen")
def test_a_refusal_by_the_client_lets_other_tasks_run(node, client):
    async def main():
        async with lessor.aio.connect(node.endpoints, client.namespace) as own, hourly(own, "x", 1):
            for _ in range(FLOOD_REFUSALS + 1):
                asyncio.get_running_loop().call_soon(other := Mock())
                with pytest.raises(AcquireTimeout):
                    await hourly(own, "x", 1).__aenter__()
                assert other.called

    asyncio.run(main())


@pytest.mark.parametrize("timeout", [0, None])
def test_a_permit_whose_details_were_withheld_is_not_used(client, monkeypatch, timeout):
    """A poll omits them once the key has lost its right."""
    check, withheld = PermitRequest._check_result, iter([True])

    def withhold_once(*arguments):
        status = check(*arguments)
        return replace(status, permits=()) if next(withheld, False) else status

    monkeypatch.setattr(PermitRequest, "_check_result", withhold_once)
    with (
        pytest.raises(lessor.Unavailable) if timeout == 0 else nullcontext(),
        hourly(client, "a", 5, timeout=timeout) as permit,
    ):
        assert permit.remaining == 3
