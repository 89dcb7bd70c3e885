"""Which leases are worth keeping for a client that cannot renew them. Each change is announced, in both APIs."""

import threading

import pytest

import lessor
from lessor.client.sansio.records import LeaseRecord

from ..api.test_conformance import api, call, scenario  # noqa: F401 - `api` is a fixture
from ..recipes.test_both_apis import entered, returning

# ruff: noqa: F811 - tests take the imported fixture as an argument


class Listener:
    """Knows only what has been announced."""

    def __init__(self, client):
        self.changes: list[tuple[str, bool]] = []
        self._kept: dict[LeaseRecord, bool] = {}
        client._connection.protocol.report_keeping(self._on_change)

    def _on_change(self, lease):
        if self._kept.get(lease, False) != lease.is_worth_keeping:
            self._kept[lease] = lease.is_worth_keeping
            self.changes.append((lease.path[-1], lease.is_worth_keeping))

    @property
    def kept(self):
        return [lease.path[-1] for lease, is_kept in self._kept.copy().items() if is_kept]


@pytest.mark.parametrize("kind", ["lock", "cached_lock", "reentrant_lock", "try_lock"])
@scenario
async def test_a_lock_is_worth_keeping_only_inside_its_blocks(api, kind):
    listener = Listener(api.client)
    options = {"idle": 600, "tenure": 600} if kind == "cached_lock" else {}
    for _ in range(2):
        lock = getattr(api.client, kind)("x", ttl=600, **options)
        assert await api.inside(lock, lambda _: listener.kept) == ["x"]
        assert listener.kept == []


@scenario
async def test_a_lease_that_is_not_renewed_is_not_worth_keeping(api):
    listener = Listener(api.client)
    await call(lambda: api.client.acquire("x", ttl=600, auto_renew=False))
    assert listener.changes == []


@scenario
async def test_a_lease_whose_holder_pings_by_hand_is_not_worth_keeping(api):
    client = api.module.connect(auto_ping=False, session_timeout=600)
    try:
        listener = Listener(client)
        await call(lambda: client.acquire("x", ttl=None))
        assert listener.changes == []
    finally:
        await call(client.close)


@pytest.mark.parametrize("auto_renew", [True, False])
@scenario
async def test_a_lease_without_a_ttl_is_worth_keeping(api, auto_renew):
    listener = Listener(api.client)
    await call(lambda: api.client.acquire("x", ttl=None, auto_renew=auto_renew))
    assert listener.kept == ["x"]


@pytest.mark.parametrize("end", ["release", "background release", "break", "close", "failure"])
@scenario
async def test_a_lease_that_is_given_up_or_lost_is_not_worth_keeping(api, end):
    listener, connection = Listener(api.client), api.client._connection
    lease = await call(lambda: api.client.acquire("x", ttl=600, detached=True))
    assert listener.kept == ["x"]
    if end == "break":
        api.observer.break_lease(lease.token, "a test")
    elif end == "failure":
        connection.run_step(lambda: connection.protocol.fail_all(lessor.Unavailable("a test", indefinite=True)))
    elif end == "close":
        await call(api.client.close)
    else:
        await call(lambda: lease.release(wait=end == "release"))
        assert listener.kept == []
    await api.until(lambda: not listener.kept)


@scenario
async def test_once_is_worth_keeping_without_a_gap_until_its_mark_is_set(api):
    listener = Listener(api.client)
    options = {"shield": False} if api.name == "asyncio" else {}
    await call(api.module.once(lambda: "x", keep=600, client=api.client, **options)(returning(api, lambda: None)))
    assert listener.changes == [("x", True), ("x", False)]


@scenario
async def test_a_member_that_has_joined_again_is_worth_keeping(api):
    listener = Listener(api.client)
    async with entered(api, api.client.party("party", ttl=600).announce()):
        (member,) = api.observer.party("party").members()
        api.observer.break_lease(member.token, "a test")
        await api.until(lambda: [is_kept for _, is_kept in listener.changes] == [True, False, True])
    await api.until(lambda: not listener.kept)


def test_of_a_spread_only_the_running_shards_are_worth_keeping(client):
    listener, done = Listener(client), threading.Event()

    def follow(shard):
        done.set()
        shard.sleep()

    lessor.spread("feeds", ["a"], follow, ttl=600, settle=0, until=done, client=client)
    assert listener.changes == [("a", True), ("a", False)]
