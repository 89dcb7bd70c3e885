"""`try_lock`, `default_client` and the timeout of a reentrant lock, in both APIs."""

import asyncio
import inspect
from contextlib import ExitStack
from types import SimpleNamespace
from unittest import mock

import pytest

import lessor

from ...support.nodes import running_node
from ...support.tiers import mostly_deep, mostly_slow


@pytest.fixture(autouse=True)
def _environment(node, client, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", client.namespace)
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    monkeypatch.setattr("lessor.client.shared.client_ref._pool", {})


@pytest.mark.parametrize("timeout", [0, 0.05])
@pytest.mark.usefixtures("long_grace_periods")
def test_try_lock_yields_none_only_while_the_lock_is_taken(client, timeout):
    lessor.default_client().ping()
    with lessor.try_lock("x") as lease:
        with lessor.try_lock("x", timeout=timeout) as second:
            assert second is None
        assert client.validate(lease.token)
    assert client.leases() == []


def test_try_lock_hides_no_error_of_its_block(client):
    with client.lock("inner"):
        for outer in ("free", "inner"):
            with pytest.raises(lessor.AcquireTimeout), lessor.try_lock(outer), lessor.lock("inner", timeout=0):
                pytest.fail("the inner lock is taken")
    assert client.leases() == []


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [0, 0.05])
@pytest.mark.parametrize("connected", mostly_deep([False, True]))
def test_try_lock_does_not_report_an_outage_as_taken(timeout, connected):
    with running_node() as stopped:
        lessor.configure(stopped.endpoints, request_timeout=0.2)
        if connected:
            lessor.default_client().ping(60)
    with pytest.raises((lessor.Unavailable, lessor.AcquireTimeout)), lessor.try_lock("x", timeout=timeout):
        pytest.fail("the service is down")


def test_try_lock_reports_a_loss(client):
    stack = ExitStack()
    lease = stack.enter_context(lessor.try_lock("x"))
    client.release(lease.token)
    assert lease.lost.wait(60)
    with pytest.raises(lessor.LeaseLost):
        stack.close()


def test_misuse_of_try_lock_raises_and_keeps_the_lease(client):
    attempt = lessor.try_lock("x")
    with pytest.raises(lessor.LockMisused, match="test its lease"):
        bool(attempt)
    with pytest.raises(lessor.BadRequest, match="not a decorator"):
        lessor.try_lock(lambda: "x")
    with pytest.raises(lessor.BadRequest, match="not a decorator"):
        attempt(lambda: None)
    with attempt as lease:
        with pytest.raises(lessor.LockMisused, match="already been used"), attempt:
            pass
        with pytest.raises(lessor.LockMisused, match="would wait forever"), lessor.lock("x"):
            pass
        assert client.validate(lease.token)


def test_the_default_client_shares_the_session_and_cannot_close_it(client):
    with lessor.lock("x") as lease:
        with lessor.default_client() as default, default.acquire("y"):
            assert default.describe("x")[0].session == default.describe("y")[0].session
        assert client.validate(lease.token)


@pytest.mark.parametrize("kind", mostly_slow([name for name in dir(lessor.Client) if "lock" in name.split("_")]))
def test_locks_of_the_default_client_follow_later_settings(kind):
    lock = getattr(lessor.default_client(), kind)(["x"] if kind in ("lock_all", "lock_any") else "x")
    lessor.configure(namespace=kind)
    with lock as lease:
        assert lease.namespace == lessor.default_client().namespace == kind


def test_a_default_client_from_import_time_excludes_later_locks(monkeypatch, node):
    monkeypatch.delenv("LESSOR_ENDPOINTS")
    default, default_async = lessor.default_client(), lessor.aio.default_client()
    async_lock, election = default_async.reentrant_lock("x"), default.election("x")
    with pytest.raises(lessor.BadRequest, match="no endpoints"):
        default.ping()

    async def try_acquire():
        return await default_async.try_acquire("x") or await async_lock.acquire(False)

    for namespace in ("first", "second"):
        lessor.configure(node.endpoints, namespace)
        with lessor.lock("x"):
            assert default.try_acquire("x") is None
            assert not asyncio.run(try_acquire())
            assert election.try_campaign() is None


@pytest.mark.parametrize("api", [lessor, lessor.aio])
@pytest.mark.parametrize("has_endpoints", [False, True])
def test_the_default_client_can_be_mocked_without_endpoints_or_a_loop(monkeypatch, client, api, has_endpoints):
    if not has_endpoints:
        monkeypatch.setenv("LESSOR_ENDPOINTS", "")
    default = api.default_client()
    assert all(hasattr(default, name) for name in dir(client) if not name.startswith("_"))
    assert not hasattr(default, "no_such_method")
    assert (default.namespace, default.holder) == (client.namespace, api.connect("tcp://127.0.0.1:1").holder)

    with mock.patch.object(default, "describe") as describe, mock.patch.object(default, "namespace", "other"):
        assert (default.describe, default.namespace) == (describe, "other")
        assert isinstance(describe, mock.AsyncMock) == (api is lessor.aio)
    assert list(inspect.signature(default.describe).parameters) == ["name", "timeout"]

    module = SimpleNamespace(locks=default)
    for autospec in (None, True):
        with mock.patch.object(module, "locks", autospec=autospec) as locks:
            assert isinstance(locks.lock("x"), mock.Mock)


@pytest.mark.parametrize("api", [lessor, lessor.aio])
def test_a_call_that_overlaps_configure_stays_on_one_client(monkeypatch, client, node, api):
    pooled_class, users = api.Client.__base__.__base__, []

    def record(name):
        method = getattr(pooled_class, name)

        def reconfigure(self, *args):
            users.append(self._connection)
            lessor.configure(node.endpoints, f"moved-{len(users)}")
            return method(self, *args)

        monkeypatch.setattr(pooled_class, name, reconfigure)

    record("_run_steps_until")
    record("_execute")
    describe = api.default_client().describe
    with client.lock("x") as lease:
        for tokens in ([lease.token], []):  # the second call follows the new settings
            views = describe("x") if api is lessor else asyncio.run(describe("x"))
            assert [view.token for view in views] == tokens
    assert users[0] is users[1] is not users[2] is users[3]


def test_a_job_without_a_name_says_so():
    for arguments in ((), (1, 2)):
        with pytest.raises(lessor.BadRequest, match="needs a name"):
            lessor.recipes.singleton(lambda: None)(*arguments)


@pytest.mark.slow
def test_the_lease_of_a_lost_ticket_expires(client):
    lease = lessor.default_client().try_acquire("x", ttl=1, detached=True, auto_renew=False)
    assert client.acquire("x", timeout=60).token > lease.token


def test_a_reentrant_lock_times_out(client):
    lock = lessor.default_client().reentrant_lock("x", timeout=0)
    with client.lock("x"):
        for call in (lock.__enter__, lock.acquire, lock(lambda: None)):
            with pytest.raises(lessor.AcquireTimeout):
                call()
        assert client.reentrant_lock("x", timeout=600).acquire(False) is False
    with lock as outer, lock as inner:
        assert inner is outer
    with pytest.raises(lessor.BadRequest, match="timeout"):
        client.reentrant_lock("x", timeout="soon")


def test_the_patterns_in_asyncio(client):
    async def request():
        async with lessor.aio.try_lock("x", cancel_on_loss=True) as lease:
            async with lessor.aio.try_lock("x") as second, lessor.aio.default_client() as default:
                assert second is None
            assert await default.validate(lease.token)
            with pytest.raises(lessor.AcquireTimeout):
                async with default.reentrant_lock("x", timeout=0):
                    pass
        return (await default.try_acquire("x", ttl=600, detached=True, auto_renew=False)).ticket()

    async def task(ticket):
        async with await lessor.aio.default_client().resume(ticket) as lease:
            assert lease.held

    asyncio.run(task(asyncio.run(request())))
    assert client.leases() == []


@pytest.mark.deep
@pytest.mark.parametrize("scoped", mostly_deep([False, True]))
def test_a_lost_lock_is_given_up_without_waiting_out_an_outage(scoped, monkeypatch):
    monkeypatch.setattr("lessor.client.sync.connection.CLOSE_TIMEOUT_MS", 100)  # no node is left to respond
    node = lessor.embedded()
    with node, lessor.connect(node.endpoints, request_timeout=3_600, session_timeout=600) as client:
        lock = client.lock("x", ttl=3)
        lease = lock.__enter__() if scoped else lock.acquire() and lock.lease
        node.stop()
        assert lease.lost.wait(60)
        with pytest.raises(lessor.LeaseLost):  # otherwise this would outlast the test's timeout
            lock.__exit__(None, None, None) if scoped else lock.release()
