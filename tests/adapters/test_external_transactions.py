"""Whole jobs in sessions that join a connection's transaction, which is how SQLAlchemy's manual isolates tests."""

import pytest
from sqlalchemy import orm, text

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
        write_batch(connection, NAME, lambda: (observer.break_lease(lease.token, "x"), lease.lost.wait()))
    assert count_batches(connection) == 1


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
