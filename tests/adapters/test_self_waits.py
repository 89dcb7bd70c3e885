"""A second transaction under the same lease is refused only if it would certainly wait for its own caller."""

import asyncio
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import create_engine, orm, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.pool import NullPool, StaticPool

import lessor
from lessor.adapters import self_waits
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.fencing import GuardBusy

from ..support import databases
from ..support.given_warnings import forget_warnings
from ..support.tiers import database_tier
from ..support.waiting import until
from .stacks import Base, add_django_database, make_engine, open_stack

NAME = ("dataset", 7)
ON_POSTGRESQL = pytest.mark.parametrize("kind", [pytest.param("postgresql", marks=database_tier("postgresql"))])
ON_BOTH = pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=database_tier("postgresql"))])


@pytest.fixture
def database(kind, request, observer):
    database = databases.create(kind, request)
    Base.metadata.create_all(connect(database))
    return database


@pytest.fixture
def lease(observer):
    return observer.acquire(NAME, ttl=600)


def connect(database):
    """Return an engine of its own. On SQLite, it does not wait for the write lock."""
    if database.kind == "sqlite":
        return create_engine(f"sqlite:///{database.name}?timeout=0", poolclass=NullPool)
    return make_engine(database, "psycopg")


def record_progress(database, lease):
    with orm.Session(connect(database)) as session, session.begin():
        lock_transaction(session, lease)
        session.execute(text("UPDATE account SET balance = balance + 1"))


def is_waiting(database):
    return database.run("SELECT count(*) FROM pg_locks WHERE NOT granted") == [(1,)]


@ON_BOTH
@pytest.mark.parametrize("by_name", [False, True])
def test_a_wait_for_a_session_ends_with_the_databases_timeout(database, observer, by_name):
    with orm.Session(connect(database)) as session, session.begin():
        lease = lock_transaction(session, NAME if by_name else observer.acquire(NAME, ttl=600))
        with orm.Session(connect(database)) as second:
            if database.kind == "postgresql":
                second.execute(text("SET LOCAL lock_timeout = 1"))
            with pytest.raises(GuardBusy) as raised:
                lock_transaction(second, lease)
    assert "commit it first" in raised.value.__notes__[0]


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_second_session_that_locks_the_same_name_is_refused(database):
    with orm.Session(connect(database)) as session, session.begin():
        lock_transaction(session, NAME)
        with pytest.raises(lessor.LockMisused):
            record_progress(database, NAME)


@ON_POSTGRESQL
def test_a_session_may_be_handed_to_a_thread_that_commits_it(database, lease):
    def commit():
        until(lambda: is_waiting(database), "the next batch waits")
        session.commit()

    with orm.Session(connect(database)) as session, ThreadPoolExecutor(1) as pool:
        lock_transaction(session, lease)
        committed = pool.submit(commit)
        record_progress(database, lease)
        committed.result()
    assert database.balance() == 1


@ON_POSTGRESQL
def test_a_session_may_be_handed_to_a_task_that_commits_it(database, lease):
    engine = make_engine(database, "asyncpg")

    async def commit(session):
        await asyncio.to_thread(until, lambda: is_waiting(database), "the next batch waits")
        await session.commit()

    async def main():
        async with AsyncSession(engine) as first, AsyncSession(engine) as second:
            await lock_transaction(first, lease)
            committed = asyncio.create_task(commit(first))
            assert await lock_transaction(second, lease) is lease
            await committed

    asyncio.run(main())


@ON_POSTGRESQL
def test_a_long_wait_is_logged_with_its_likely_cause(database, lease, caplog, monkeypatch):
    forget_warnings()
    monkeypatch.setattr(self_waits, "WARN_AFTER_S", 0.01)
    with ThreadPoolExecutor(1) as pool, orm.Session(connect(database)) as session:
        lock_transaction(session, lease)
        second = pool.submit(record_progress, database, lease)
        until(lambda: "lock_timeout" in caplog.text, "the wait is logged")
        session.commit()
        second.result()
    assert "('dataset', '7')" in caplog.text


@pytest.mark.deep
@ON_POSTGRESQL
def test_a_wait_does_not_keep_an_abandoned_session_alive(database, lease):
    engine = create_engine(connect(database).url)  # its pool rolls back a connection that is collected

    def abandon():
        lock_transaction(session := orm.Session(engine), lease)
        sessions.append(session)

    sessions = []
    abandon()
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(record_progress, database, lease)
        until(lambda: is_waiting(database), "the next batch waits")
        sessions.clear()
        try:
            until(lambda: gc.collect() >= 0 and second.done(), "the abandoned session is closed")
        except BaseException:
            database.run("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted")
            raise
        second.result()
    engine.dispose()


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_transaction_under_a_lease_keeps_nothing_of_its_caller_alive(database, lease):
    def fence(_local):
        lock_transaction(session, lease)

    with orm.Session(connect(database)) as session:
        reference = weakref.ref(local := set())
        fence(local)
        del local
        assert reference() is None


@ON_BOTH
@pytest.mark.parametrize("by_name", [False, True])
def test_a_second_django_alias_of_the_database_is_refused(database, observer, by_name):
    from django.db import connections

    from lessor.adapters.django import locked_transaction

    alias = add_django_database(database)
    options = {"OPTIONS": {"timeout": 0}} if database.kind == "sqlite" else {}
    connections.settings["second"] = connections.settings[alias] | options
    target = NAME if by_name else observer.acquire(NAME, ttl=600)
    with locked_transaction(target, using=alias) as lease:
        with pytest.raises(lessor.LockMisused), locked_transaction(target, using="second"):
            pass
        with pytest.raises(lessor.LockMisused):
            record_progress(database, lease)


@ON_POSTGRESQL
def test_a_second_engine_of_one_session_is_refused(database):
    with orm.Session(connect(database)) as session:
        lock_transaction(session, NAME)
        with pytest.raises(lessor.LockMisused):
            lock_transaction(session, NAME, bind=connect(database))


@ON_POSTGRESQL
def test_a_transaction_that_has_lost_the_fence_is_in_nobodys_way(database, lease):
    with orm.Session(connect(database)) as session:
        with session.begin_nested() as savepoint:
            lock_transaction(session, lease)
            savepoint.rollback()
        record_progress(database, lease)
    assert database.balance() == 1


@ON_POSTGRESQL
def test_a_thread_of_a_pool_may_wait_for_the_transaction_of_its_previous_request(database, lease):
    with orm.Session(connect(database)) as session, ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: lock_transaction(session, lease)).result()
        second = pool.submit(record_progress, database, lease)
        until(lambda: second.done() or is_waiting(database), "the second request waits")
        session.commit()
        second.result()


@ON_BOTH
def test_a_busy_database_is_not_blamed_on_a_transaction_in_another(database, lease, request):
    with closing(open_stack("session+pysqlite", databases.create("sqlite", request))) as elsewhere:
        elsewhere.migrate()
        lock_transaction(elsewhere.target, lease)
        with closing(database.connect()) as writer, orm.Session(connect(database)) as session:
            if database.kind == "sqlite":
                writer.execute("BEGIN IMMEDIATE")
            else:
                writer.execute("LOCK TABLE lessor_fencing")
                session.execute(text("SET lock_timeout = 1"))
            with pytest.raises(GuardBusy):
                lock_transaction(session, lease)


def test_sessions_that_share_one_connection_do_not_wait(lease, request):
    Base.metadata.create_all(engine := create_engine("sqlite://", poolclass=StaticPool))
    request.addfinalizer(engine.dispose)
    with orm.Session(engine) as first, first.begin():
        lock_transaction(first, lease)
        with orm.Session(engine) as second, second.begin():
            assert lock_transaction(second, lease) is lease


@pytest.mark.parametrize("kind", ["sqlite"])
def test_a_plain_lock_does_not_wait_for_the_name_of_the_callers_transaction(database):
    with orm.Session(connect(database)) as session, session.begin():
        lock_transaction(session, NAME)
        with pytest.raises(lessor.LockMisused), lessor.lock(NAME):
            pass
