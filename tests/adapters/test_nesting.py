"""Every recommended call works inside every other, or raises at once. None waits for its own caller."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import product

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

import lessor
from lessor.adapters.sqlalchemy import fence_table, lock_transaction
from lessor.client.shared import task_leases

from ..support.nodes import running_node
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until

KINDS = ("lock", "read", "units", "singleton", "transaction", "cached", "reentrant")
PATHS = {"same": ((), ()), "child": ((), ("a",)), "parent": (("a",), ()), "sibling": (("a",), ("b",))}

pytestmark = pytest.mark.usefixtures("observer")


def make_decorator(api, client, kind, path):
    match kind:
        case "lock":
            return api.lock(path)
        case "read":
            return api.lock(lessor.read(*path))
        case "units":
            return api.lock(lessor.units(path, 1, 2))
        case "singleton":
            return (lessor.recipes if api is lessor else lessor.recipes.aio).singleton(path, timeout=None)
        case "reentrant":
            return client.reentrant_lock(path)
    return client.cached_lock(path)


@contextmanager
def database():
    engine = sqlalchemy.create_engine(
        "sqlite://", poolclass=sqlalchemy.NullPool, connect_args={"check_same_thread": False}
    )
    with engine.begin() as connection:
        fence_table(sqlalchemy.MetaData()).create(connection)
        yield connection


def hold(client, kind, path, body):
    if kind != "transaction":
        return make_decorator(lessor, client, kind, path)(body)()
    with database() as connection:
        lock_transaction(connection, path)
        return body()


async def hold_async(client, kind, path, body):
    async def run_body():
        result = body()
        return await result if inspect.isawaitable(result) else result

    if kind != "transaction":
        return await make_decorator(lessor.aio, client, kind, path)(run_body)()
    async with create_async_engine("sqlite+aiosqlite://", poolclass=sqlalchemy.NullPool).begin() as connection:
        await connection.run_sync(fence_table(sqlalchemy.MetaData()).create)
        await lock_transaction(connection, path)
        return await run_body()


@pytest.fixture(params=["blocking", "asyncio"])
def api(request, node, observer):
    """Return a function that calls a body under a lock, and one that waits for its result."""
    arguments = (node.endpoints, observer.namespace)
    if request.param == "blocking":
        with lessor.connect(*arguments) as client:
            yield (lambda *rest: hold(client, *rest)), (lambda result: result)
    else:
        with asyncio.Runner() as runner:
            client = lessor.aio.Client(*arguments)
            yield (lambda *rest: hold_async(client, *rest)), runner.run
            runner.run(client.close())


@pytest.fixture
def pool():
    with ThreadPoolExecutor(1) as executor:
        yield executor


def wait_for_waiter(observer):
    until(lambda: any(view.waiting for view in observer.leases()), "a claim to be queued")


def queue(pool, observer, resource):
    waiter = pool.submit(lambda: observer.acquire(resource, timeout=60).release())
    wait_for_waiter(observer)
    return waiter


@pytest.mark.slow
@pytest.mark.parametrize("with_writer", mostly_slow([False, True]))
@pytest.mark.parametrize("outer", mostly_deep(KINDS, keep=["lock", "transaction"]))
def test_every_pair(api, observer, pool, outer, with_writer):
    call, finish = api

    def works(inner, relation):
        root, writers = f"{inner}-{relation}", []
        outer_path, inner_path = ((root, *rest) for rest in PATHS[relation])

        def body():
            if with_writer:
                writers.append(queue(pool, observer, root))
            return call(inner, inner_path, lambda: True)

        try:
            return finish(call(outer, outer_path, body))
        except lessor.LockMisused:
            return False
        finally:
            for writer in writers:
                assert finish(writer.result() if inspect.isfunction(finish) else asyncio.to_thread(writer.result))

    for inner, relation in product(KINDS, PATHS):
        shares = outer == inner == "read" or ({outer, inner} <= {"read", "units"} and relation == "same")
        assert works(inner, relation) is ((shares or relation == "sibling") and not with_writer), (inner, relation)


@pytest.mark.parametrize("limit", [2, None])
def test_more_units_than_the_caller_has_left_are_refused(observer, limit):
    if limit is None:
        observer.create_semaphore("x", 2)
    unit = lessor.lock(lessor.units("x", 1, limit))
    with unit, unit:
        with pytest.raises(lessor.LockMisused, match="already holds 'x'"), unit:
            pass
        assert not any(view.waiting for view in observer.leases())


def test_a_nested_lock_still_waits_for_other_holders(observer, pool, monkeypatch):
    unit, find_deadlock = lessor.units("x", 1, 2), task_leases.EnclosingLeases.find_deadlock
    other = observer.acquire(unit)

    def release_after_the_check(*arguments):
        error = find_deadlock(*arguments)
        other.release(wait=False)
        return error

    monkeypatch.setattr(task_leases.EnclosingLeases, "find_deadlock", release_after_the_check)
    with lessor.lock(unit):
        waiter = queue(pool, observer, unit)
        with lessor.lock(unit):
            assert waiter.result()


def test_a_cached_lock_is_refused_behind_a_local_block_that_waits_for_the_caller(observer, pool):
    cached = observer.cached_lock("x")(lambda: True)
    with lessor.lock("x"):
        waiter = pool.submit(cached)
        wait_for_waiter(observer)
        with pytest.raises(lessor.LockMisused):
            cached()
    assert waiter.result()


def test_a_thread_may_wait_for_the_transaction_of_its_previous_request(observer, pool):
    def request(connection):
        return lock_transaction(connection, "x")

    with database() as second:
        with database() as first:
            pool.submit(request, first).result()
            waiter = pool.submit(request, second)
            wait_for_waiter(observer)
        assert waiter.result().held


@pytest.mark.slow
def test_the_same_name_elsewhere_is_another_lock(node, observer):
    with (
        running_node() as other_node,
        lessor.connect(other_node.endpoints, observer.namespace) as other_cluster,
        lessor.connect(node.endpoints, "other") as other_namespace,
    ):
        for _ in range(2):  # before and after the clients have learned their clusters' identities
            with lessor.lock("x"), other_cluster.lock("x"), other_namespace.lock("x") as lease:
                assert lease.held


def test_finished_tasks_are_forgotten(monkeypatch):
    class Holder:
        pass

    monkeypatch.setattr(task_leases, "_registry", task_leases._Registry())
    for task_id in range(1000):
        task_leases.register(task_id, Holder())
    assert len(task_leases._registry.holders) < 10


async def enter_async(name):
    async with asyncio.timeout(30), lessor.aio.lock(name) as lease:
        return lease.held


def test_nesting_is_detected_across_the_two_apis():
    async def main():
        with lessor.lock("x"), pytest.raises(lessor.LockMisused):
            await enter_async("x")
        async with lessor.aio.lock("x"):
            with pytest.raises(lessor.LockMisused), lessor.lock("x"):
                pass

    asyncio.run(main())
    with lessor.lock("x"), pytest.raises(lessor.LockMisused):
        asyncio.run(enter_async("x"))


def test_a_task_may_wait_for_the_blocking_lock_of_another_task(observer):
    async def main():
        with lessor.lock("x"):
            waiter = asyncio.create_task(enter_async("x"))
            await asyncio.to_thread(wait_for_waiter, observer)
        assert await waiter

    asyncio.run(main())
