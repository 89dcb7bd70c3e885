"""Work never starts on a lease that is nearly over, and a TTL that is always too short ends the call.

A grant is aged by moving the client's estimate of its deadline, which the next response corrects. No test has to wait.
"""

import asyncio
import itertools
from dataclasses import replace
from unittest.mock import patch

import pytest

import lessor
from lessor.client import clock
from lessor.client.sansio.acquire import AcquireTable
from lessor.client.sansio.held_leases import HeldLeases
from lessor.client.sansio.protocol import Protocol
from lessor.client.shared import waiting

from ...support.tiers import mostly_deep, mostly_slow
from .test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture

# ruff: noqa: F811 - tests take the imported fixture as an argument

TTL = 1200
AGE_MS = 900_000


def measure(lease):
    return lease.token, lease.remaining()


async def in_once(api):
    seen = []

    async def work():
        protocol = api.client._connection.protocol
        (record,) = protocol.leases.values()
        seen.append((record.token, (protocol.safe_until_ms(record) - clock.now_ms()) / 1000))

    function, options = (work, {"shield": False}) if api.module is lessor.aio else (lambda: api.run(work()), {})
    await call(api.module.once("x", keep=600, ttl=TTL, client=api.client, **options)(function))
    return seen[0]


async def in_result(function, *arguments, **options):
    return measure(await call(function, *arguments, **options))


ENTRIES = {
    "lock": lambda api: api.inside(api.client.lock("x", ttl=TTL), measure),
    "try_lock": lambda api: api.inside(api.module.try_lock("x", ttl=TTL), measure),
    "lock_any": lambda api: api.inside(api.client.lock_any(["x"], ttl=TTL), measure),
    "semaphore": lambda api: api.inside(api.client.semaphore("x", 1, ttl=TTL), measure),
    "reentrant": lambda api: api.inside(api.client.reentrant_lock("x", ttl=TTL), measure),
    "cached": lambda api: api.inside(api.client.cached_lock("x", ttl=TTL), measure),
    "acquire": lambda api: in_result(api.client.acquire, "x", ttl=TTL),
    "try_acquire": lambda api: in_result(api.client.try_acquire, "x", ttl=TTL),
    "no renewal": lambda api: in_result(api.client.acquire, "x", ttl=TTL, auto_renew=False),
    "once": in_once,
}


def age_grants(monkeypatch, age, count=1):
    """Call `age` on the first grants, after the engine has planned their renewals. Return the list of their tokens."""
    add, tokens = HeldLeases.add, []

    def add_and_age(leases, lease, *terms):
        add(leases, lease, *terms)
        if len(tokens) < count:
            tokens.append(lease.token)
            age(leases, lease)

    monkeypatch.setattr(HeldLeases, "add", add_and_age)
    return tokens


def age_deadlines(leases, _):
    leases._requests.anchor._offset_ms -= AGE_MS


def age_max_hold(_, lease):
    lease.hold_until_ms -= AGE_MS


@pytest.fixture
def hurried(monkeypatch):
    """Let each late grant seem to have used up the request timeout."""
    hours = itertools.count()
    monkeypatch.setattr(waiting, "now_ms", lambda: clock.now_ms() + 3_600_000 * next(hours))


@pytest.mark.parametrize("entry", mostly_deep(mostly_slow(ENTRIES), keep=4))
@scenario
async def test_a_late_grant_is_renewed_before_its_work_starts(api, monkeypatch, entry):
    tokens = age_grants(monkeypatch, age_deadlines)
    token, remaining = await ENTRIES[entry](api)
    assert remaining > TTL / 3
    assert [token] == tokens  # so it has kept its place in the queue


@pytest.mark.parametrize("entry", mostly_slow(ENTRIES))
@scenario
async def test_no_work_starts_on_a_grant_that_its_client_has_released_on_its_way(api, monkeypatch, entry):
    complete, tokens = waiting.Wait._complete, []

    def release_first(wait, result):
        if not tokens:
            tokens.append(result.token)
            wait._protocol.release(result)
        complete(wait, result)

    monkeypatch.setattr(waiting.Wait, "_complete", release_first)
    token, remaining = await ENTRIES[entry](api)
    assert remaining > TTL / 3
    assert token > tokens[0]


@pytest.mark.parametrize("kind", mostly_slow(["lock", "cached_lock"]))
@scenario
async def test_a_late_grant_without_a_ttl_extends_its_session(api, monkeypatch, kind):
    tokens = age_grants(monkeypatch, age_deadlines)
    client = api.module.connect(session_timeout=TTL)
    try:
        token, remaining = await api.inside(getattr(client, kind)("x", ttl=None), measure)
    finally:
        await call(client.close)
    assert remaining > TTL / 3
    assert [token] == tokens


@scenario
async def test_a_resumed_lease_is_renewed_before_its_work_starts(api, monkeypatch):
    ticket = api.observer.acquire("x", ttl=TTL).ticket()
    age_grants(monkeypatch, age_deadlines)
    assert (await call(api.client.resume, ticket)).remaining() > TTL / 3


@pytest.mark.parametrize("failures", [0, 1])
@scenario
async def test_a_recovered_lease_is_renewed_before_its_work_starts(api, monkeypatch, failures):
    def recover_late(protocol, *, on_done, **options):
        return recover(protocol, on_done=lambda got: (age_deadlines(protocol._leases, None), on_done(got)), **options)

    def fail(*_, on_done, **__):
        on_done(lessor.Unavailable("no response", indefinite=True))

    token, recover = api.observer.acquire("x", ttl=TTL).token, Protocol.recover
    monkeypatch.setattr(Protocol, "recover", recover_late)
    successor = api.module.connect(session=api.observer.session_ticket())
    try:
        for _ in range(failures):
            with patch.object(Protocol, "renew_all", fail), pytest.raises(lessor.Unavailable):
                await call(successor.recover)
            assert not successor._connection.protocol.leases[token].is_in_use
        (lease,) = await call(successor.recover)
        assert lease.token == token
        assert lease.remaining() > TTL / 3
    finally:
        await call(successor.close)


@scenario
async def test_a_worker_starts_no_task_on_a_late_grant(api, monkeypatch):
    age_grants(monkeypatch, age_deadlines)
    workers = api.client.workers(["x"], 1, ttl=TTL)
    assert (await call(workers.take, 60)).remaining() > TTL / 3
    await call(workers.close)


@scenario
async def test_a_grant_near_its_max_hold_is_replaced_and_reports_no_loss(api, monkeypatch):
    tokens, losses = age_grants(monkeypatch, age_max_hold), []
    token, remaining = await api.inside(api.client.lock("x", ttl=TTL, max_hold=TTL, on_lost=losses.append), measure)
    assert remaining > TTL / 3
    assert token > tokens[0]
    assert not losses


@scenario
async def test_a_max_hold_far_below_the_ttl_does_not_make_a_grant_late(api, monkeypatch):
    tokens = age_grants(monkeypatch, lambda *_: None)
    token, _ = await api.inside(api.client.lock("x", ttl=TTL, max_hold=TTL / 4), measure)
    assert [token] == tokens


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize("entry", mostly_slow(["lock", "try_lock", "cached", "workers"]))
@scenario
async def test_a_link_that_is_too_slow_for_the_ttl_ends_the_call(api, monkeypatch, entry):
    safe_until_ms = clock.Anchor.safe_until_ms
    monkeypatch.setattr(clock.Anchor, "safe_until_ms", lambda *arguments: safe_until_ms(*arguments) - AGE_MS)
    take = ENTRIES.get(entry) or (lambda api: call(api.client.workers(["x"], 1, ttl=TTL).take))
    with pytest.raises(lessor.Unavailable, match="longer ttl"):
        await take(api)
    await api.until(lambda: not api.is_taken())


@pytest.mark.usefixtures("hurried")
@scenario
async def test_grants_that_always_expire_on_their_way_end_the_call(api, monkeypatch):
    on_granted = AcquireTable._on_granted

    def on_expired_grant(table, acquire, status):
        on_granted(table, acquire, replace(status, expires_at_ms=0))

    monkeypatch.setattr(AcquireTable, "_on_granted", on_expired_grant)
    with pytest.raises(lessor.Unavailable, match="longer ttl"):
        await ENTRIES["lock"](api)
    await api.until(lambda: not api.is_taken())


@pytest.mark.usefixtures("hurried")
@pytest.mark.parametrize("others_work", [True, False])
def test_a_task_that_is_always_late_goes_on_only_while_others_get_their_locks(node, client, monkeypatch, others_work):
    """In a batch of jobs that block their loop, the last one can miss any number of grants."""
    missed = []

    async def main():
        async with lessor.aio.connect(node.endpoints, client.namespace) as own:
            protocol = own._connection.protocol

            def is_late(lease, _now_ms):
                missed.append(lease.token)
                protocol.deliveries += others_work
                return len(set(missed)) <= 4 * waiting.LAPSES_MAX

            monkeypatch.setattr(protocol, "is_nearly_over", is_late)
            return (await asyncio.gather(own.acquire("x", ttl=TTL), return_exceptions=True))[0]

    assert isinstance(asyncio.run(main()), lessor.aio.Lease if others_work else lessor.Unavailable)
