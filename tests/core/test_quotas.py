"""Quotas of keys: nobody has more than its own, and nobody notices the quota of another.

Random histories are compared with a model that only remembers who asked for what.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from lessor.core import gateway
from lessor.core.effects import Connection
from lessor.core.gateway import RequestRates, saves
from lessor.core.state import claims, sessions
from lessor.core.state.context import Context, failed
from lessor.core.state.machine import LeaseState
from lessor.core.wire import versions
from lessor.core.wire.access import AS_BEFORE, Allow, Grant, Quota, Revoke, Right
from lessor.core.wire.commands import (
    FOREVER,
    Adopt,
    Claim,
    CloseSession,
    OpenSession,
    Operation,
    Pin,
    Ping,
    Release,
    Renew,
    Transact,
)
from lessor.core.wire.messages import Leadership
from lessor.core.wire.reasons import in_words
from lessor.core.wire.requests import Busy
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import TOO_MANY, ClaimStatus, Done, Failed, SessionOpened

from ..support.gateways import MINE, Recorder, request
from ..support.leases import Leases, check_consistent, replayed

EVERYWHERE = (Grant(Right.MANAGE, "", ()),)
NAMES = ("ann", "bob", "free")


class Service(Leases):
    """A state in which `ann` and `bob` have quotas, and `free` has a rule without one."""

    def __init__(self, state: LeaseState | None = None) -> None:
        super().__init__(state, version=versions.LATEST)
        if state is None:
            self.boss = self.session(timeout_ms=10**9)
            for name in NAMES:
                self.ask(self.boss, Allow(name, name[:1].encode() * 32, EVERYWHERE))

    def give(self, name: str, *quota: int) -> Any:
        return self.ask(self.boss, Allow(name, b"", (), Quota(*quota)), acked_below=self.last_number)

    def by(self, who: str, operation: Operation, session: int = 0) -> Any:
        command = self.command(session, operation, acked_below=self.last_number)
        return self.batch(replace(command, who=who, limited=True))[0]

    def open(self, who: str, timeout_ms: int = 10**9) -> Any:
        return self.by(who, OpenSession((self.last_number + 1).to_bytes(16, "big"), timeout_ms, ""))


def claim(name: str, ttl_ms: int = 0, wait_ms: int = 0, *, detached: bool = False) -> Claim:
    return Claim("default", (Resource((name,)),), "h", b"", ttl_ms, wait_ms, detached)


def over(result: Any) -> str:
    """Return what there is too much of, "" if the request was not refused because of a quota."""
    is_over = isinstance(result, Failed) and result.code == TOO_MANY
    return result.facts[0].about if is_over else ""


# --- sessions and claims ---------------------------------------------------------------------------------------------


def run(seed: int) -> Counter[str]:
    """Let three names do what they like, and compare each answer with what the model expects."""
    chance, service, met = Random(seed), Service(), Counter[str]()
    quotas = dict.fromkeys(NAMES, (0, 0))
    opened: dict[int, str] = {}
    asked: dict[int, str] = {}
    for _ in range(120):
        state = service.state
        who = chance.choice(NAMES)
        mine = [number for number, name in opened.items() if name == who and state.sessions_open.get(number)]
        most = quotas[who]
        match chance.randrange(10):
            case 0 if who != "free":
                quotas[who] = (chance.randrange(4), chance.randrange(5))
                service.give(who, *quotas[who], AS_BEFORE)
            case 0 | 1 | 2:
                result = service.open(who, chance.choice((1_000, 5_000, 10**6)))
                full = 0 < most[0] <= len(mine)
                assert over(result) == ("sessions_of_key" if full else "")
                met[over(result)] += 1
                if not full:
                    opened[result.session] = who
            case 3 | 4 | 5 | 6 if mine:
                there = sum(name == who for number, name in asked.items() if number in state.claims.all)
                ttl_ms, detached = chance.choice(((0, False), (3_000, False), (9_000, True)))
                wanted = claim(chance.choice("abcdefgh"), ttl_ms, chance.choice((0, FOREVER)), detached=detached)
                result = service.by(who, wanted, chance.choice(mine))
                full = 0 < most[1] <= there
                assert over(result) == ("claims_of_key" if full else "")
                met[over(result)] += 1
                if isinstance(result, ClaimStatus):
                    asked[result.claim] = who
            case 7 if mine:
                service.by(who, CloseSession(), chance.choice(mine))
            case 8 if state.claims.by_token and mine:
                token = chance.choice(list(state.claims.by_token))
                service.by(who, chance.choice((Adopt(token), Release(token))), chance.choice(mine))
            case _:
                service.after(chance.choice((10, 2_000)))
        if chance.random() < 0.1:  # a node that starts again counts the same
            twin = Service(LeaseState.restore(service.state.snapshot()))
            twin.boss, twin.last_number = service.boss, service.last_number
            service = twin
    check_consistent(service.state)
    return met


def test_each_name_gets_all_of_its_quota_and_no_more() -> None:  # P1, P10
    met = sum((run(seed) for seed in range(60)), Counter[str]())
    assert min(met["sessions_of_key"], met["claims_of_key"]) > 100
    assert met[""] > 1_000


Around = Callable[..., Any]


def only_sessions_count(count: Around, owners: Counter[str], owner: str, change: int) -> None:
    """Forget all claims."""


def ends_are_missed(count: Around, owners: Counter[str], owner: str, change: int) -> None:
    """Never give back what has ended."""
    count(owners, owner, max(change, 0))


def all_names_share(_: Around, self: Context, about: str, most: int, there: Counter[str]) -> Failed | None:
    """Compare a quota with what everybody has."""
    return failed(TOO_MANY, about) if most and sum(there.values()) >= most else None


def one_more(check: Around, self: Context, about: str, most: int, there: Counter[str]) -> Any:
    """Allow one more than the quota."""
    return check(self, about, most and most + 1, there)


@pytest.mark.parametrize(
    ("place", "name", "mutant"),
    [
        (claims, "count", only_sessions_count),
        (claims, "count", ends_are_missed),
        (sessions, "count", ends_are_missed),
        (Context, "over_quota", all_names_share),
        (Context, "over_quota", one_more),
    ],
    ids=lambda part: getattr(part, "__name__", part),
)
def test_the_histories_find_a_wrong_count(
    place: Any, name: str, mutant: Around, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = getattr(place, name)
    monkeypatch.setattr(place, name, lambda *asked: mutant(original, *asked))
    with pytest.raises(AssertionError):
        test_each_name_gets_all_of_its_quota_and_no_more()


def test_leases_that_outlive_their_session_count_on() -> None:
    service = Service()
    service.give("ann", 0, 2, 0)
    for name in ("x", "y"):
        session = service.open("ann").session
        assert service.by("ann", claim(name, 60_000, detached=True), session).token
        service.by("ann", CloseSession(), session)
    session = service.open("ann").session
    refused = service.by("ann", claim("z"), session)
    assert in_words(refused) == "'ann' has as many claims as its quota allows: 2"
    service.after(60_000)
    assert service.by("ann", claim("z"), session).token


def test_a_repeated_request_to_open_a_session_is_not_over_the_quota() -> None:  # P6
    service = Service()
    service.give("ann", 1, 0, 0)
    opening = OpenSession(b"k" * 16, 10_000, "")
    first = service.by("ann", opening)
    assert isinstance(first, SessionOpened)
    assert service.by("ann", opening) == first
    assert over(service.by("ann", replace(opening, key=b"l" * 16))) == "sessions_of_key"
    assert isinstance(service.ask(0, replace(opening, key=b"m" * 16)), SessionOpened), "an operator has no quota"


def test_a_quota_changes_in_parts_and_ends_with_its_name() -> None:
    service = Service()
    assert service.give("ann", 1, 2, 3) == Done(changed=True)
    assert service.give("ann", AS_BEFORE, 0, AS_BEFORE) == Done(changed=True)
    assert service.give("ann", 1, AS_BEFORE, 3) == Done(changed=False)
    service.ask(service.boss, Revoke("ann", b"a" * 32, ()))
    assert service.state.access.rules["ann"].quota == Quota(1, 0, 3)
    assert replayed(service.log).snapshot() == service.state.snapshot()
    service.ask(service.boss, Revoke("ann", b"", ()))
    assert service.state.context.quotas == {}
    service.ask(service.boss, Allow("ann", b"a" * 32, EVERYWHERE))
    assert service.state.access.rules["ann"].quota == Quota()


# --- requests a second -----------------------------------------------------------------------------------------------


def flood(seed: int) -> None:
    """Let a greedy client and a modest one send requests, and count what is served in every second."""
    chance, rates, now_ms = Random(seed), RequestRates(), 10**9
    most = chance.choice((1, 3, 20))
    greedy, modest = Connection(b"1", "greedy", True, most), Connection(b"2", "modest", True, most)
    served: deque[int] = deque()
    new = 0
    for step in range(2_000):
        now_ms += chance.choice((0, 0, 1, 1_000 // (10 * most)))
        operation = chance.choice((claim("x"), claim("x"), Renew(1, 0)))
        if rates.take(greedy, operation, now_ms):
            served.append(now_ms)
            new += not saves(operation)
        while served and served[0] <= now_ms - 1_000:
            served.popleft()
        assert len(served) <= 3 * most, "what is there, what can be taken in advance, and a second's worth"
        if step % 200 == 0:
            now_ms += 1_000
            assert all(rates.take(modest, claim("x"), now_ms) for _ in range(most)), "it has its whole quota"
            assert not rates.take(modest, claim("x"), now_ms)
            assert all(rates.take(modest, Renew(1, 0), now_ms) for _ in range(most)), "it can keep what it holds"
            assert not rates.take(modest, Renew(1, 0), now_ms)
            now_ms += 1_000
    assert new > 0


def test_a_client_sends_no_more_than_its_quota_and_disturbs_nobody() -> None:  # P10
    for seed in range(30):
        flood(seed)


class Shared(RequestRates):
    """All clients share one quota."""

    def take(self, client: Connection, operation: Operation, now_ms: int) -> bool:
        return super().take(replace(client, who=""), operation, now_ms)


class Hasty(RequestRates):
    """Quotas come back too soon."""

    def take(self, client: Connection, operation: Operation, now_ms: int) -> bool:
        return super().take(client, operation, 4 * now_ms)


@pytest.mark.parametrize("mutant", [Shared, Hasty])
def test_the_flood_finds_wrong_rates(mutant: type, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "RequestRates", mutant)
    with pytest.raises(AssertionError):
        test_a_client_sends_no_more_than_its_quota_and_disturbs_nobody()


def test_renewals_of_many_leases_at_once_keep_something_alive() -> None:
    assert saves(Transact((), (Renew(1, 0), Renew(2, 0))))
    assert saves(Ping(()))
    assert not saves(Transact((), (Renew(1, 0), Pin("n", ("x",), "e"))))


def test_few_names_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(gateway.limits, "KEY_NAMES_MAX", 3)
    rates = RequestRates()
    for number in range(10):
        assert rates.take(Connection(b"1", f"c{number}", True, 5), claim("x"), 0)
    assert list(rates._left) == ["c7", "c8", "c9"]


def test_the_gateway_answers_busy_over_the_quota_and_others_are_served() -> None:
    recorder = Recorder()
    recorder.step(Leadership("leader", MINE, 2))
    recorder.gateway.summary = replace(recorder.gateway.summary, version=versions.LATEST)
    ann, bob = Connection(b"1", "ann", True, 2), Connection(b"2", "bob", True)
    asked = [request(number, operation=claim("x")) for number in range(1, 5)]
    assert recorder.ask(*asked, connection=ann) == [(ann, Busy(3)), (ann, Busy(4))]
    assert recorder.ask(*asked, connection=bob) == []
    recorder.now_ms += 1_000
    recorder.step()
    assert recorder.ask(*asked[2:], connection=ann) == []
    assert [(each.who, each.number) for _, each in recorder.submitted if each.who == "ann"] == [
        ("ann", number) for number in (1, 2, 3, 4)
    ]
