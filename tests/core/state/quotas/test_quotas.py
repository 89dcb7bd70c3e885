"""Per-key quotas: no key exceeds its own, and none is affected by another's.

Random histories are compared with a model that only tracks who requested what.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.effects import ClientConnection
from lessor.core.gateway.rate_limit import RateLimiter, can_overdraw
from lessor.core.state.context import Context, failed
from lessor.core.state.machine import StateMachine
from lessor.core.state.tables import claims, sessions
from lessor.core.wire import versions
from lessor.core.wire.access import UNCHANGED, Allow, Quota, Revoke
from lessor.core.wire.commands import (
    FOREVER,
    Adopt,
    CloseSession,
    OpenSession,
    Operation,
    Pin,
    Ping,
    Release,
    Renew,
    TokenHeld,
    Transact,
)
from lessor.core.wire.messages import Leadership
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.requests import Busy
from lessor.core.wire.results import TOO_MANY, ClaimStatus, Done, Failed, SessionOpened

from ....support.leases import check_consistent, replay_log
from ...support.gateways import OWN_BALLOT, GatewayHarness, request
from ...support.quotas import EVERYWHERE, NAMES, Service, claim, exceeded_quota

# --- sessions and claims ---------------------------------------------------------------------------------------------


def run(seed: int) -> Counter[str]:
    """Run random operations for three keys, and compare each result with the model."""
    rng, service, outcomes = Random(seed), Service(), Counter[str]()
    quotas = dict.fromkeys(NAMES, (0, 0))
    opened: dict[int, str] = {}
    claim_owners: dict[int, str] = {}
    for _ in range(120):
        state = service.state
        key_name = rng.choice(NAMES)
        mine = [number for number, name in opened.items() if name == key_name and state.open_sessions.get(number)]
        maximum = quotas[key_name]
        match rng.randrange(10):
            case 0 if key_name != "free":
                quotas[key_name] = (rng.randrange(4), rng.randrange(5))
                service.set_quota(key_name, *quotas[key_name], UNCHANGED)
            case 0 | 1 | 2:
                result = service.open(key_name, rng.choice((1_000, 5_000, 10**6)))
                full = 0 < maximum[0] <= len(mine)
                assert exceeded_quota(result) == ("sessions_of_key" if full else "")
                outcomes[exceeded_quota(result)] += 1
                if not full:
                    opened[result.session] = key_name
            case 3 | 4 | 5 | 6 if mine:
                usage = sum(
                    name == key_name for number, name in claim_owners.items() if number in state.claims.by_number
                )
                ttl_ms, detached = rng.choice(((0, False), (3_000, False), (9_000, True)))
                request = claim(rng.choice("abcdefgh"), ttl_ms, rng.choice((0, FOREVER)), detached=detached)
                result = service.execute_as(key_name, request, rng.choice(mine))
                full = 0 < maximum[1] <= usage
                assert exceeded_quota(result) == ("claims_of_key" if full else "")
                outcomes[exceeded_quota(result)] += 1
                if isinstance(result, ClaimStatus):
                    claim_owners[result.claim] = key_name
            case 7 if mine:
                service.execute_as(key_name, CloseSession(), rng.choice(mine))
            case 8 if state.claims.by_token and mine:
                token = rng.choice(list(state.claims.by_token))
                service.execute_as(key_name, rng.choice((Adopt(token), Release(token))), rng.choice(mine))
            case _:
                service.advance(rng.choice((10, 2_000)))
        if rng.random() < 0.1:  # a restarted node must count the same
            replica = Service(StateMachine.restore(service.state.snapshot()))
            replica.admin, replica.last_number = service.admin, service.last_number
            service = replica
    check_consistent(service.state)
    return outcomes


@pytest.mark.deep
def test_each_key_gets_all_of_its_quota_and_no_more() -> None:  # P1, P10
    outcomes = sum((run(seed) for seed in range(60)), Counter[str]())
    assert min(outcomes["sessions_of_key"], outcomes["claims_of_key"]) > 100
    assert outcomes[""] > 1_000


Around = Callable[..., Any]


def only_sessions_count(count: Around, owners: Counter[str], owner: str, change: int) -> None:
    """Do not count claims."""


def never_decrements(count: Around, owners: Counter[str], owner: str, change: int) -> None:
    count(owners, owner, max(change, 0))


def all_keys_share(_: Around, self: Context, kind: str, maximum: int, usage: Counter[str]) -> Failed | None:
    """Compare a quota with the total of all keys."""
    return failed(TOO_MANY, kind) if maximum and sum(usage.values()) >= maximum else None


def off_by_one(check: Around, self: Context, kind: str, maximum: int, usage: Counter[str]) -> Any:
    """Allow one more than the quota."""
    return check(self, kind, maximum and maximum + 1, usage)


@pytest.mark.parametrize(
    ("target", "name", "mutant"),
    [
        (claims, "adjust_count", only_sessions_count),
        (claims, "adjust_count", never_decrements),
        (sessions, "adjust_count", never_decrements),
        (Context, "check_count_quota", all_keys_share),
        (Context, "check_count_quota", off_by_one),
    ],
    ids=lambda part: getattr(part, "__name__", part),
)
def test_the_histories_catch_a_wrong_count(
    target: Any, name: str, mutant: Around, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = getattr(target, name)
    monkeypatch.setattr(target, name, lambda *args: mutant(original, *args))
    with pytest.raises(AssertionError):
        test_each_key_gets_all_of_its_quota_and_no_more()


def test_leases_that_outlive_their_session_still_count() -> None:
    service = Service()
    service.set_quota("ann", 0, 2, 0)
    for name in ("x", "y"):
        session = service.open("ann").session
        assert service.execute_as("ann", claim(name, 60_000, detached=True), session).token
        service.execute_as("ann", CloseSession(), session)
    session = service.open("ann").session
    refused = service.execute_as("ann", claim("z"), session)
    assert format_reason(refused).startswith("'ann' has as many claims as its quota allows: 2")
    assert "lessor keys allow --claims" in format_reason(refused)
    service.advance(60_000)
    assert service.execute_as("ann", claim("z"), session).token


def test_a_repeated_request_to_open_a_session_is_not_over_the_quota() -> None:  # P6
    service = Service()
    service.set_quota("ann", 1, 0, 0)
    opening = OpenSession(b"k" * 16, 10_000, "")
    first = service.execute_as("ann", opening)
    assert isinstance(first, SessionOpened)
    assert service.execute_as("ann", opening) == first
    assert exceeded_quota(service.execute_as("ann", replace(opening, key=b"l" * 16))) == "sessions_of_key"
    assert isinstance(service.execute(0, replace(opening, key=b"m" * 16)), SessionOpened), "an operator has no quota"


def test_a_quota_can_be_updated_partially_and_is_removed_with_its_key() -> None:
    service = Service()
    assert service.set_quota("ann", 1, 2, 3) == Done(changed=True)
    assert service.set_quota("ann", UNCHANGED, 0, UNCHANGED) == Done(changed=True)
    assert service.set_quota("ann", 1, UNCHANGED, 3) == Done(changed=False)
    service.execute(service.admin, Revoke("ann", b"a" * 32, ()))
    assert service.state.access.rules["ann"].quota == Quota(1, 0, 3)
    assert replay_log(service.log).snapshot() == service.state.snapshot()
    service.execute(service.admin, Revoke("ann", b"", ()))
    assert service.state.context.quotas == {}
    service.execute(service.admin, Allow("ann", b"a" * 32, EVERYWHERE))
    assert service.state.access.rules["ann"].quota == Quota()


# --- request rates ---------------------------------------------------------------------------------------------------


def flood(seed: int) -> None:
    """Let a greedy client and a modest one send requests, and count how many are served per second."""
    rng, rates, now_ms = Random(seed), RateLimiter(), 10**9
    maximum = rng.choice((1, 3, 20))
    greedy, modest = ClientConnection(b"1", "greedy", True, maximum), ClientConnection(b"2", "modest", True, maximum)
    served: deque[int] = deque()
    new = 0
    for step in range(2_000):
        now_ms += rng.choice((0, 0, 1, 1_000 // (10 * maximum)))
        operation = rng.choice((claim("x"), claim("x"), Renew(1, 0)))
        if rates.take(greedy, operation, now_ms):
            served.append(now_ms)
            new += not can_overdraw(operation)
        while served and served[0] <= now_ms - 1_000:
            served.popleft()
        assert len(served) <= 3 * maximum, "what is there, what can be taken in advance, and a second's worth"
        if step % 200 == 0:
            now_ms += 1_000
            assert all(rates.take(modest, claim("x"), now_ms) for _ in range(maximum)), "it has its whole quota"
            assert not rates.take(modest, claim("x"), now_ms)
            assert all(rates.take(modest, Renew(1, 0), now_ms) for _ in range(maximum)), "it can keep what it holds"
            assert not rates.take(modest, Renew(1, 0), now_ms)
            now_ms += 1_000
    assert new > 0


@pytest.mark.slow
def test_a_client_is_held_to_its_rate_and_does_not_affect_others() -> None:  # P10
    for seed in range(30):
        flood(seed)


class SharedBucket(RateLimiter):
    """All clients share one quota."""

    def take(self, client: ClientConnection, operation: Operation, now_ms: int) -> bool:
        return super().take(replace(client, key_name=""), operation, now_ms)


class FastRefill(RateLimiter):
    """Buckets refill too quickly."""

    def take(self, client: ClientConnection, operation: Operation, now_ms: int) -> bool:
        return super().take(client, operation, 4 * now_ms)


@pytest.mark.parametrize("mutant", [SharedBucket, FastRefill])
def test_the_flood_catches_a_broken_rate_limiter(mutant: type, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "RateLimiter", mutant)
    with pytest.raises(AssertionError):
        test_a_client_is_held_to_its_rate_and_does_not_affect_others()


def test_a_bulk_renewal_counts_as_a_keepalive() -> None:
    assert can_overdraw(Transact((), (Renew(1, 0), Renew(2, 0))))
    assert can_overdraw(Ping(()))
    assert not can_overdraw(Transact((TokenHeld(1),), ()))
    assert not can_overdraw(Transact((), (Renew(1, 0), Pin("n", ("x",), "e"))))


def test_a_key_without_a_request_quota_is_never_throttled() -> None:
    rates, client = RateLimiter(), ClientConnection(b"1", "ann", restricted=True, requests_max=0)
    assert all(rates.take(client, claim("x"), 0) for _ in range(10))


def test_the_number_of_rate_buckets_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "KEY_NAMES_MAX", 3)
    rates = RateLimiter()
    for number in range(10):
        assert rates.take(ClientConnection(b"1", f"c{number}", True, 5), claim("x"), 0)
    assert list(rates._buckets) == ["c7", "c8", "c9"]


def test_the_gateway_returns_busy_over_the_quota_and_others_are_served() -> None:
    harness = GatewayHarness()
    harness.step(Leadership("leader", OWN_BALLOT, 2))
    harness.gateway.summary = replace(harness.gateway.summary, version=versions.LATEST)
    ann, bob = ClientConnection(b"1", "ann", True, 2), ClientConnection(b"2", "bob", True)
    claim_owners = [request(number, operation=claim(f"x{number}")) for number in range(1, 5)]
    assert harness.send_requests(*claim_owners, connection=ann) == [
        (ann, Busy(number, limits.SHED_RETRY_MS, 2)) for number in (3, 4)
    ]
    assert harness.send_requests(*claim_owners, connection=bob) == []
    harness.now_ms += 1_000
    harness.step()
    assert harness.send_requests(*claim_owners[2:], connection=ann) == []
    assert [(each.key_name, each.number) for _, each in harness.submitted if each.key_name == "ann"] == [
        ("ann", number) for number in (1, 2, 3, 4)
    ]
