"""A second transaction under the same lease must not wait for its own caller, but may wait for anyone else."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import create_engine, orm, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.pool import NullPool, StaticPool

import lessor
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.fencing import GuardBusy

from ..support import databases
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
def test_a_second_session_is_refused_until_the_first_has_ended(database, observer, by_name):
    with orm.Session(connect(database)) as session, session.begin():
        lease = lock_transaction(session, NAME if by_name else observer.acquire(NAME, ttl=600))
        with pytest.raises(lessor.LockMisused, match="commit it first"):
            record_progress(database, lease)
    if not by_name:
        record_progress(database, lease)
    assert database.balance() == int(not by_name)


@ON_POSTGRESQL
def test_a_second_session_of_a_task_is_refused_but_that_of_another_task_waits(database, lease):
    engine = make_engine(database, "asyncpg")

    async def fence():
        async with AsyncSession(engine) as session, session.begin():
            await lock_transaction(session, lease)

    async def main():
        async with AsyncSession(engine) as session, session.begin():
            await lock_transaction(session, lease)
            with pytest.raises(lessor.LockMisused):
                await fence()
            other = asyncio.create_task(fence())
            await asyncio.to_thread(until, lambda: is_waiting(database), "the other task waits")
        await other

    asyncio.run(main())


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
def test_a_plain_lock_does_not_wait_for_the_lease_of_the_callers_transaction(database, lease):
    with orm.Session(connect(database)) as session, session.begin():
        lock_transaction(session, lease)
        with pytest.raises(lessor.LockMisused), lessor.lock(NAME):
            pass
