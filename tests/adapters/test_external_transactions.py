"""Whole jobs in sessions that join a connection's transaction, which is how SQLAlchemy's manual isolates tests."""

import asyncio

import pytest
from sqlalchemy import orm, text
from sqlalchemy.ext.asyncio import AsyncSession

import lessor
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.fencing import StaleToken

from ..support import databases
from ..support.tiers import database_tier
from .stacks import Base, make_engine

NAME = ("dataset", 7)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=database_tier("postgresql"))])
def connection(request, observer):
    engine = make_engine(databases.create(request.param, request), {"sqlite": "pysqlite"}.get(request.param, "psycopg"))
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        connection.execute(text("UPDATE account SET balance = 0"))  # makes sqlite3 begin, too
        yield connection


def write_batch(connection, target, meanwhile=lambda: None, mode="create_savepoint"):
    with orm.Session(connection, join_transaction_mode=mode) as session, session.begin():
        lease = lock_transaction(session, target)
        session.execute(text("UPDATE account SET balance = balance + 1"))
        meanwhile()
    return lease


def run_job(connection):
    with lessor.lock(NAME) as lease:
        for _ in range(2):
            write_batch(connection, lease)


def lose_unnoticed(observer, lease):
    lease.remaining = lambda: 600
    observer.break_lease(lease.token, "stands for a pause")


def lose(observer, lease):
    observer.break_lease(lease.token, "stands for a pause")
    lease.lost.wait()


def count_batches(connection):
    return connection.scalar(text("SELECT balance FROM account"))


@pytest.mark.parametrize("name", [NAME, NAME[:1], (*NAME, "row")])
def test_a_job_can_run_again_and_its_names_can_be_locked_afterwards(connection, observer, name):
    run_job(connection)
    run_job(connection)
    lease = write_batch(connection, name)
    assert (count_batches(connection), lease.held) == (5, True)
    connection.rollback()
    assert observer.leases() == []


def test_a_batch_whose_lease_was_broken_is_rolled_back(connection, observer):
    lease = observer.acquire(NAME, ttl=600)
    write_batch(connection, lease)
    with pytest.raises(StaleToken):
        write_batch(connection, lease, lambda: lose_unnoticed(observer, lease))
    assert count_batches(connection) == 1
    lease.release()
    run_job(connection)
    assert count_batches(connection) == 3


def test_a_batch_that_has_lost_its_own_lock_is_rolled_back(connection, observer):
    lease = write_batch(connection, NAME)
    with pytest.raises(lessor.LeaseLost):
        write_batch(connection, NAME, lambda: lose(observer, lease))
    assert count_batches(connection) == 1


@pytest.mark.parametrize("name", [NAME, NAME[:1], (*NAME, "row")])
@pytest.mark.parametrize("by_name", [False, True])
def test_a_retry_gets_a_new_lease_but_the_work_under_the_lost_one_cannot_commit(connection, observer, name, by_name):
    lost = write_batch(connection, NAME if by_name else observer.acquire(NAME, ttl=600))
    lose(observer, lost)
    assert write_batch(connection, name).token > lost.token
    assert count_batches(connection) == 2
    with pytest.raises(lessor.LeaseLost):
        connection.commit()
    connection.rollback()
    assert (count_batches(connection), observer.leases()) == (0, [])


@pytest.mark.parametrize("through_connection", [False, True])
def test_one_session_can_retry_after_a_rollback(connection, observer, through_connection):
    with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
        lose(observer, lock_transaction(session.connection() if through_connection else session, NAME))
        session.rollback()
        assert lock_transaction(session.connection() if through_connection else session, NAME).held
        session.commit()


def test_a_session_that_has_not_rolled_back_gets_no_new_lease(connection, observer):
    with orm.Session(connection, join_transaction_mode="create_savepoint") as session:
        lose(observer, lock_transaction(session, NAME))
        with pytest.raises(lessor.LeaseLost):
            lock_transaction(session, NAME)
        with pytest.raises(lessor.LeaseLost):
            session.commit()


def test_an_asyncio_session_can_retry(observer, request):
    database = databases.create("sqlite", request)
    Base.metadata.create_all(make_engine(database, "pysqlite"))

    async def main():
        async with make_engine(database, "aiosqlite").connect() as connection:
            await connection.execute(text("UPDATE account SET balance = 0"))
            async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
                lost = await lock_transaction(session, NAME)
                observer.break_lease(lost.token, "stands for a pause")
                await lost.lost.wait()
                await session.rollback()
                assert (await lock_transaction(session, NAME)).held
                await session.commit()

    asyncio.run(main())


@pytest.mark.parametrize("mode", ["create_savepoint", "rollback_only"])
def test_each_batch_confirms_the_lease_before_it_reads(connection, observer, mode):
    write_batch(connection, lease := observer.acquire(NAME, ttl=600), mode=mode)
    lose_unnoticed(observer, lease)
    with pytest.raises(StaleToken):
        write_batch(connection, lease, pytest.fail, mode=mode)


def test_the_connection_cannot_commit_once_the_job_has_released_its_lease(connection):
    run_job(connection)
    write_batch(connection, NAME)
    with pytest.raises(lessor.LockMisused, match="released before the commit"):
        connection.commit()
