"""`lessor.lock` and `lessor.aio.lock`: settings, names from arguments, event loops and other processes."""

import asyncio
import datetime as dt
import doctest
import enum
import json
import multiprocessing
import os
import pickle
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest

import lessor
from lessor.client.shared import client_ref
from lessor.client.shared.settings import location as settings
from lessor.recipes import SKIPPED, job_lease, singleton
from lessor.testing.admin import end_session

from ...support.given_warnings import count_remembered, forget_warnings
from ...support.tiers import mostly_deep, mostly_slow
from ...support.waiting import until

UNUSED = "tcp://127.0.0.1:1"


@pytest.fixture(autouse=True)
def _environment(node, client, monkeypatch):
    monkeypatch.setenv("LESSOR_ENDPOINTS", node.endpoints)
    monkeypatch.setenv("LESSOR_NAMESPACE", client.namespace)
    monkeypatch.setattr(settings, "_configured", None)
    forget_warnings()
    yield
    client_ref._pool.clear()


def held(client):
    return [view.path for view in client.leases() if not view.waiting]


def test_the_environment_configures_one_client_for_all_threads(client):
    def session(name):
        with lessor.lock(name):
            return client.describe(name)[0].session

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(session, "abcdefgh"))) == 1
    assert held(client) == []


def test_configure_overrides_the_environment_for_locks_defined_earlier(node, monkeypatch):
    lock = lessor.lock("x")
    monkeypatch.setenv("LESSOR_ENDPOINTS", UNUSED)
    lessor.configure([node.endpoints], "configured", holder="me")
    with lock as lease:
        assert (lease.namespace, lease.holder) == ("configured", "me")


def test_a_lease_survives_a_change_of_settings(client):
    with lessor.lock("x") as old:
        lessor.configure(namespace="later")
        with lessor.lock("y") as new:
            assert new.namespace == "later"
        old.renew()
        assert held(client) == [("x",)]


def test_defining_and_configuring_neither_connects_nor_reads_the_key(monkeypatch):
    monkeypatch.delenv("LESSOR_ENDPOINTS")
    lessor.configure(key="missing.key")
    locked = lessor.lock("x")(print)
    lessor.aio.lock(lambda: "x")
    lessor.semaphore("x", 1)(print)
    lessor.aio.semaphore("x", 1)
    assert client_ref._pool == {}
    with pytest.raises(lessor.BadRequest, match=r"set LESSOR_ENDPOINTS, .*local:.* or call lessor\.configure"):
        locked()


@pytest.mark.parametrize(
    "arguments", [{"endpoints": 5}, {"endpoints": ""}, {"namespace": ""}, {"key": 5}, {"session_timeout": "soon"}]
)
def test_invalid_settings_change_nothing(arguments):
    with pytest.raises(lessor.BadRequest):
        lessor.configure(**arguments)
    assert settings._configured is None


@pytest.mark.parametrize("api", [lessor, lessor.aio])
@pytest.mark.parametrize("name", ["x", lambda: "x"])
def test_invalid_arguments_fail_where_the_lock_is_defined(api, name):
    with pytest.raises(lessor.BadRequest):
        api.lock(name, ttl=-1)


def test_a_default_client_that_has_failed_is_replaced():
    with lessor.lock("x") as lease:
        pass
    lease._connection.run_step(lambda: lease._protocol.fail_all(lessor.Unavailable("failed", indefinite=True)))
    with lessor.lock("x") as lease:
        assert lease.held


@pytest.mark.slow
@pytest.mark.parametrize("inner", [("x", 1), "x", ("x", 1, "below"), lessor.read("x")])
def test_a_conflicting_lock_inside_the_block_is_refused_instead_of_waiting_forever(inner):
    with lessor.lock(("x", 1)), lessor.lock(("x", 2)), pytest.raises(lessor.LockMisused), lessor.lock(inner):
        pass
    with lessor.lock(inner), lessor.lock(lessor.read("y")), lessor.lock(lessor.read("y")):
        pass


def test_the_blocking_lock_warns_inside_an_event_loop_only_if_it_has_to_wait(client, caplog):
    def wait_for_the_holder():
        with pytest.raises(lessor.AcquireTimeout), lessor.lock("held", timeout=0.05):
            pass
        return "blocks the event loop" in caplog.text

    async def cell():
        with lessor.lock("free"), lessor.try_lock("held") as lease:
            assert lease is None
        assert not count_remembered("blocked_event_loop")
        until(wait_for_the_holder, "the warning")

    forget_warnings()
    with client.lock("held"):
        assert not wait_for_the_holder(), "no loop is running"
        asyncio.run(cell())
    assert count_remembered("blocked_event_loop") == 1
    assert "notebook" in caplog.text
    assert "asyncio.to_thread" in caplog.text


@pytest.mark.parametrize("module", [lessor, lessor.aio])
@pytest.mark.parametrize("name", ["lock", "try_lock", "once", "rate_limit", "lock_any", "semaphore", "spread"])
def test_the_example_in_the_docstring_runs(module, name):
    function = getattr(module, name)
    names = {"asyncio": asyncio, "threading": threading, "lessor": lessor}
    names["run"] = lambda example: asyncio.run(example(None))
    example = doctest.DocTestParser().get_doctest(function.__doc__, names, function.__name__, None, 0)
    failed, attempted = doctest.DocTestRunner().run(example)
    assert attempted
    assert not failed


@pytest.mark.parametrize("module", [lessor, lessor.aio])
@pytest.mark.parametrize("name", ["lock", "once", "rate_limit", "lock_any", "semaphore", "singleton", "spread"])
def test_a_docstring_shows_its_example_first(module, name):
    _summary, example, details, *_ = getattr(module, name).__doc__.split("\n\n")
    assert (example.split()[0], details.split()[0] in ("Args:", "Raises:")) == (">>>", True)


def test_a_wait_can_be_cancelled(client):
    lock = lessor.lock("x")
    with client.lock("x"), ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock.acquire)
        until(lambda: len(client.describe("x")) == 2, "it waits")
        assert lock.cancel()
        assert isinstance(waiting.exception(60), lessor.AcquireCancelled)


class Tenant(enum.IntEnum):
    ACME = 7


@pytest.mark.slow
@pytest.mark.parametrize(
    ("segment", "text"),
    [(42, "42"), (Tenant.ACME, "7"), (dt.date(2027, 1, 31), "2027-01-31"), (uuid.UUID(int=1), str(uuid.UUID(int=1)))],
)
def test_an_id_in_a_path_is_the_same_lock_as_its_string(client, segment, text):
    with lessor.lock(("account", segment)):
        assert client.try_acquire(("account", text)) is None


@pytest.mark.parametrize("segment", [None, True, 1.0, b"1", object(), dt.datetime(2027, 1, 31, tzinfo=dt.UTC)])
def test_a_value_without_a_single_spelling_is_refused(segment):
    with pytest.raises(lessor.BadRequest):
        lessor.lock(("account", segment))


@pytest.mark.parametrize(
    "name",
    mostly_slow(
        [
            lambda day: ("import", day),
            lambda force, day: ("import", day),
            lambda day, *args, **kwargs: ("import", day),
            lambda day=0, /, prefix="import": (prefix, day),
            lambda *args, **kwargs: ("import", args[1]),
        ]
    ),
)
def test_the_name_does_not_depend_on_how_arguments_are_passed(client, name):
    @lessor.lock(name)
    def import_day(shop, day=5, *, force=False):
        return held(client)

    calls = [import_day("a"), import_day("a", 5), import_day(day=5, shop="a", force=True)]
    assert calls == [[("import", "5")]] * 3
    assert import_day("a", 6) == [("import", "6")]


def test_a_name_function_that_does_not_fit_is_refused():
    with pytest.raises(lessor.BadRequest, match="needs the argument 'date'"):
        lessor.lock(lambda date: date)(lambda day: None)
    with pytest.raises(lessor.BadRequest, match="needs the argument 'date'"):
        lessor.lock(lambda date: date)(lambda **options: None)(day=1)
    with pytest.raises(lessor.BadRequest, match="needs a name"):
        lessor.lock(lambda day: None)(1)
    with pytest.raises(lessor.BadRequest, match="only be used as a decorator"), lessor.lock(lambda: "x"):
        pass


def test_a_singleton_takes_its_name_from_its_arguments(client):
    @client.singleton(lambda day: ("report", day), min_hold=3600)
    def report(day):
        return job_lease().path

    assert [report(1), report(2), report(day=1)] == [("report", "1"), ("report", "2"), SKIPPED]
    with pytest.raises(lessor.BadRequest):
        client.singleton(lambda: ())(print)()


def test_skipped_can_be_stored_as_json():
    assert json.loads(json.dumps(SKIPPED)) == SKIPPED


def test_a_singleton_without_a_client_follows_later_settings(node, client, monkeypatch):
    job = singleton("job")(lambda: job_lease().namespace)
    assert job() == client.namespace
    monkeypatch.setenv("LESSOR_ENDPOINTS", UNUSED)
    lessor.configure(node.endpoints)
    assert job() == client.namespace
    lessor.configure(node.endpoints, "configured")
    assert job() == "configured"


def test_semaphores_and_reentrant_locks_decorate(client):
    reentrant = client.reentrant_lock("r")

    @reentrant
    @client.semaphore("s", 3)
    def descend(depth):
        return descend(depth - 1) if depth else held(client)

    assert sorted(descend(2)) == [("r",), ("s",), ("s",), ("s",)]
    assert held(client) == []


@pytest.mark.slow
def test_each_event_loop_gets_a_client_that_ends_with_it(client):
    @lessor.aio.lock(lambda name: name)
    async def session(name):
        await asyncio.to_thread(both_running.wait, 60)
        return client.describe(name)[0].session

    both_running = threading.Barrier(2)
    with ThreadPoolExecutor(2) as pool:
        for _ in range(3):
            assert len(set(pool.map(lambda name: asyncio.run(session(name)), "ab"))) == 2
    assert client_ref._pool == {}


def test_an_explicit_client_survives_the_closing_of_its_loop(node, client):
    explicit = lessor.aio.connect(node.endpoints, client.namespace, session_timeout=600)

    @explicit.lock("x")
    async def session():
        return (await explicit.describe("x"))[0].session

    first = asyncio.run(session())
    assert asyncio.run(session()) == first
    assert end_session(node.endpoints, first, 60)  # as if it had timed out between two loops
    assert asyncio.run(session()) != first
    lease = asyncio.run(explicit.acquire("y", ttl=600))
    assert asyncio.run(lease.release())
    asyncio.run(explicit.close())


@lessor.lock(lambda name: name)
def describe_own_lock(name):
    with lessor.connect(namespace=os.environ["LESSOR_NAMESPACE"]) as observer:
        return observer.describe(name)[0].holder.endswith(f":{os.getpid()}")


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_worker_uses_its_own_session():
    assert describe_own_lock("x")
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        assert pool.submit(describe_own_lock, "x").result(60)


RECEIVER = """
import asyncio, inspect, pickle, sys
functions = pickle.load(sys.stdin.buffer)
print(*[asyncio.run(each("x")) if inspect.iscoroutinefunction(each) else each("x") for each in functions])
"""


@pytest.mark.deep
@pytest.mark.parametrize("configured", mostly_deep([True, False]))
def test_functions_sent_by_value_lock_in_the_senders_namespace(node, client, configured):
    """Dask and Ray use cloudpickle, and their workers never run the program's `configure`."""
    cloudpickle = pytest.importorskip("cloudpickle")
    endpoints, namespace = node.endpoints, client.namespace

    def count(name):
        with lessor.connect(endpoints, namespace) as observer:
            return len(observer.describe(name))

    async def count_async(name):
        return count(name)

    lessor.configure(endpoints, namespace if configured else None)
    functions = []
    for api, recipes, body in ((lessor, lessor.recipes, count), (lessor.aio, lessor.recipes.aio, count_async)):
        explicit = api.connect(endpoints, namespace)
        decorators = [api.lock("x"), api.lock(lambda name: name), *[recipes.singleton(lambda name: name)] * configured]
        decorators += [api.semaphore("x", 1, timeout=60)]
        decorators += [explicit.lock("x"), explicit.semaphore("x", 1), explicit.reentrant_lock("x")]
        functions += [decorate(body) for decorate in [*decorators, explicit.singleton("x")]]
    done = subprocess.run(
        [sys.executable, "-c", RECEIVER],
        input=cloudpickle.dumps(functions),
        env=os.environ | {"LESSOR_ENDPOINTS": UNUSED, "LESSOR_NAMESPACE": "elsewhere"},
        capture_output=True,
        check=False,
    )
    assert done.stdout.split() == [b"1"] * len(functions), done.stderr.decode()


@pytest.mark.slow
def test_a_pickled_lock_does_not_own_the_originals_lease(client):
    lock = client.lock("x")
    with lock:
        copy = pickle.loads(pickle.dumps(lock))
        assert (copy.owned(), copy.acquire(blocking=False)) == (False, False)
