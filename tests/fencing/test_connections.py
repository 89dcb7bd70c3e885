"""Every method of the SQL guard either protects the connection that it is given, or says what to use instead."""

import asyncio
import pickle
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession

import lessor
from lessor.core import limits
from lessor.fencing import GuardBusy, NoTransaction, SqlGate, SqlGuard, StaleSnapshot, StaleToken

from ..adapters.stacks import Account, make_engine
from ..support import databases, postgres

DEEP = pytest.mark.deep
KINDS = ["sqlite", pytest.param("postgresql", marks=DEEP), pytest.param("mariadb", marks=DEEP)]
DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mariadb": "pymysql"}


@pytest.fixture(params=KINDS)
def database(request):
    return databases.create(request.param, request)


@pytest.fixture
def guard(database):
    guard = getattr(SqlGuard, database.kind)()
    with closing(database.connect()) as connection:
        guard.create_table(connection)
    return guard


def write(database, guard, name, token):
    with closing(database.connect()) as connection, guard.transaction(connection, name, token) as cursor:
        cursor.execute("UPDATE account SET balance = balance + 1")


def each_method(guard, connection):
    return [
        lambda: guard.create_table(connection),
        lambda: guard.admit(connection, "job", 7),
        lambda: guard.transaction(connection, "job", 7).__enter__(),
        lambda: guard.prune(connection),
        lambda: SqlGate(guard, lambda: connection).admit("job", 7),
    ]


def assert_refused(guard, connection, remedy):
    for call in each_method(guard, connection):
        with pytest.raises(lessor.BadRequest, match=remedy):
            call()


# --- autocommit ------------------------------------------------------------------------------------------------------


def connect_in_autocommit_mode(database, driver):
    if driver == "sqlite3":
        return sqlite3.connect(database.name, autocommit=True)
    if driver == "pymysql":
        connection = database.connect()
        connection.autocommit(True)
        return connection
    connection = pytest.importorskip(driver).connect(host=database.socket, user=postgres.USER, dbname=database.name)
    connection.autocommit = True
    return connection


@pytest.mark.parametrize(
    ("database", "driver"),
    [
        ("sqlite", "sqlite3"),
        pytest.param("postgresql", "psycopg", marks=DEEP),
        pytest.param("postgresql", "psycopg2", marks=DEEP),
        pytest.param("mariadb", "pymysql", marks=DEEP),
    ],
    indirect=["database"],
)
def test_autocommit_is_refused_unless_a_transaction_was_begun_and_that_one_is_ended(database, guard, driver):
    with closing(connect_in_autocommit_mode(database, driver)) as connection:
        with pytest.raises(NoTransaction), guard.transaction(connection, "job", 9):
            pytest.fail("the block ran")
        connection.cursor().execute("BEGIN")
        with guard.transaction(connection, "job", 7) as cursor:
            cursor.execute("UPDATE account SET balance = 1")
        assert database.balance() == 1
        connection.cursor().execute("BEGIN")
        with pytest.raises(ZeroDivisionError), guard.transaction(connection, "job", 8) as cursor:
            raise ZeroDivisionError(cursor.execute("UPDATE account SET balance = 2"))
        write(database, guard, "job", 7)  # would wait for the transaction if it were still open
        with pytest.raises(NoTransaction):
            guard.prune(connection, keep=0)
        with pytest.raises(StaleToken):
            write(database, guard, "job", 6)
    assert database.balance() == 2


# --- wrappers and other drivers --------------------------------------------------------------------------------------


def test_sqlalchemy_objects_are_refused_with_the_adapter_as_the_remedy(database, guard):
    engine = make_engine(database, DRIVERS[database.kind])
    with orm.Session(engine) as session:
        for wrapper in (engine, session, session.connection()):
            assert_refused(guard, wrapper, "lock_transaction")


def test_asyncio_connections_are_refused_with_the_adapter_as_the_remedy(database, guard):
    drivers = {"sqlite": ["aiosqlite"], "postgresql": ["asyncpg", "psycopg_async"], "mariadb": ["aiomysql"]}

    async def check(driver):
        async with AsyncSession(make_engine(database, driver)) as session:
            connection = await session.connection()
            proxy = await connection.get_raw_connection()
            unusable_proxy = [proxy] * (driver == "asyncpg")
            for wrapper in (session, connection, proxy.driver_connection, *unusable_proxy):
                assert_refused(guard, wrapper, "lock_transaction")

    for driver in drivers[database.kind]:
        asyncio.run(check(driver))


def test_a_connection_to_another_kind_of_database_is_refused(database):
    with closing(database.connect()) as connection:
        for kind in set(DRIVERS) - {database.kind}:
            assert_refused(getattr(SqlGuard, kind)(), connection, rf"use SqlGuard\.{database.kind}")


@pytest.mark.parametrize("unwrap", [False, True])
def test_pending_orm_changes_belong_to_the_guarded_transaction(database, guard, unwrap):
    with orm.Session(make_engine(database, DRIVERS[database.kind])) as session:
        connection = session.connection().connection
        connection = connection.driver_connection if unwrap else connection
        with guard.transaction(connection, "job", 7):
            session.get(Account, 1).balance = 10
        write(database, guard, "job", 8)
        session.commit()
        assert database.balance() == 11
        with pytest.raises(ZeroDivisionError), guard.transaction(session.connection().connection, "job", 8):  # noqa: PT012
            session.get(Account, 1).balance = 20
            session.add(Account(id=2, balance=0))
            raise ZeroDivisionError
        session.commit()
    assert database.run("SELECT * FROM account") == [(1, 11)]


def test_a_raw_connection_from_an_engine_works(database, guard):
    connection = make_engine(database, DRIVERS[database.kind]).raw_connection()
    with closing(connection), guard.transaction(connection, "job", 7) as cursor:
        cursor.execute("UPDATE account SET balance = 1")
    assert database.balance() == 1


def test_replicas_can_create_the_table_at_the_same_time(database):
    barrier = threading.Barrier(4)

    def start(_):
        with closing(database.connect()) as connection:
            for number in range(5):
                barrier.wait(60)
                getattr(SqlGuard, database.kind)(table=f"fences_{number}").create_table(connection)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(start, range(4)))
    assert database.run("SELECT count(*) FROM fences_4 WHERE token > 0") == [(0,)]


def test_names_that_differ_in_case_or_spaces_have_their_own_rows(database, guard):
    for name, token in (("job", 9), ("Job", 8), ("job ", 7), ("jöb", 6), ("'%s:x" + "é" * 500, 5)):
        write(database, guard, name, token)
    assert database.balance() == 5


# --- pruning ---------------------------------------------------------------------------------------------------------


def test_pruning_never_admits_a_token_that_was_stale(database, guard, monkeypatch):
    monkeypatch.setattr(limits, "FENCE_PRUNE_BATCH", 2)
    for token in range(11, 18):
        write(database, guard, f"row-{token}", token)
    with closing(database.connect()) as connection:
        assert [guard.prune(connection, keep) for keep in (7, 2, 2)] == [0, 5, 0]
    assert database.run("SELECT token FROM lessor_fencing ORDER BY token") == [(15,), (16,), (17,)]
    for token in range(11, 18):
        with pytest.raises(StaleToken):
            write(database, guard, f"row-{token}", token - 1)
        write(database, guard, f"row-{token}", 18)


@pytest.mark.parametrize("database", KINDS[1:], indirect=True)
def test_pruning_gives_way_to_an_open_transaction(database, guard):
    """That transaction may be waiting for a lease whose holder needs a row that pruning has locked."""
    for token, name in enumerate("yx", start=1):
        write(database, guard, name, token)
    with closing(database.connect()) as holder, closing(database.connect()) as pruner:
        guard.admit(holder, "x", 3)
        if database.kind == "postgresql":
            assert guard.prune(pruner, keep=0) == 1
            assert database.run("SELECT name FROM lessor_fencing WHERE name <> ''") == [("x",)]
            write(database, guard, "y", 4)
        else:
            with pytest.raises(GuardBusy):
                guard.prune(pruner, keep=0)
            write(database, guard, "y", 1)


def test_a_confirmed_holder_survives_pruning(database, guard, node):
    with lessor.connect(node.endpoints) as client, client.lock("leader") as lease:
        write(database, guard, "leader", lease.token)
        write(database, guard, "other", lease.token + 1)
        with closing(database.connect()) as connection:
            guard.prune(connection, keep=0)
        confirming = getattr(SqlGuard, database.kind)(confirm_with=client)
        write(database, confirming, "leader", lease.token)
        with closing(database.connect()) as connection:
            connection.cursor().execute("UPDATE account SET balance = 0")
            with pytest.raises(StaleToken):
                confirming.admit(connection, "other", lease.token)
            connection.commit()
    assert database.balance() == 3


@pytest.mark.parametrize("keep", [-1, "5", None, True])
def test_an_invalid_number_of_rows_is_refused(keep):
    with closing(sqlite3.connect(":memory:")) as connection, pytest.raises(lessor.BadRequest):
        SqlGuard.sqlite().prune(connection, keep)


def test_a_stale_snapshot_error_can_be_pickled():
    assert str(pickle.loads(pickle.dumps(StaleSnapshot("job")))) == str(StaleSnapshot("job"))
