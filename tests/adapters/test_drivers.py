"""Every listed driver raises the documented errors, and sees no warning in an ordinary transaction."""

import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import sqlalchemy

import lessor
from lessor.fencing import GuardBusy, NoTransaction, StaleSnapshot, StaleToken

from ..support import databases
from ..support.tiers import database_tier, mostly_deep, mostly_slow
from ..support.waiting import until
from .stacks import Django, SqlAlchemy, is_installed, make_engine, open_stack

DRIVERS = {
    "sqlite": "django pysqlite aiosqlite",
    "postgresql": "django psycopg psycopg_async psycopg2 pg8000 asyncpg",
    "mariadb": "django pymysql mysqldb aiomysql asyncmy",
    "mysql": "django pymysql mysqldb aiomysql asyncmy",
}
OPTIONAL = {"pg8000": "pg8000", "asyncmy": "asyncmy", "mysqldb": "mysqlclient"}  # and their distributions
STOP_WAITING = {
    "sqlite": "PRAGMA busy_timeout = 0",
    "postgresql": "SET lock_timeout = 1",
    "mariadb": "SET innodb_lock_wait_timeout = 0",
    "mysql": "SET innodb_lock_wait_timeout = 1",  # its minimum
}


@pytest.fixture(
    params=[
        pytest.param((kind, driver), id=f"{kind}-{driver}", marks=database_tier(kind, driver))
        for kind, drivers in DRIVERS.items()
        for driver in drivers.split()
    ]
)
def setup(request, observer):
    kind, driver = request.param
    if driver in OPTIONAL and not is_installed(OPTIONAL[driver]):
        pytest.skip(f"{OPTIONAL[driver]} is not installed")
    return driver if driver == "django" else f"session+{driver}", databases.create(kind, request)


@pytest.fixture
def database(setup):
    return setup[1]


@pytest.fixture
def transaction(request, setup):
    """A transaction on a database in which the name "x" is known. The parameter is an isolation level."""
    isolation = None if setup[1].kind == "sqlite" else getattr(request, "param", None)
    with closing(open_stack(*setup, isolation)) as transaction:
        transaction.migrate()
        transaction.lock("x", ttl=600)
        transaction.commit()
        yield transaction


@contextmanager
def rival(database):
    """Yield the cursor of another transaction, which has locked the fence row of "x"."""
    with closing(database.connect()) as connection, closing(connection.cursor()) as cursor:
        cursor.execute("UPDATE lessor_fencing SET token = token WHERE name LIKE '%/x'")
        yield cursor
        connection.rollback()  # unlike `close`, this waits until the row is unlocked


def check_retry(transaction, database):
    """Check that the failed transaction leaves nothing behind, and that a retry succeeds."""
    transaction.rollback()
    transaction.lock("x", ttl=600, timeout=60)
    transaction.write(transaction.read() + 1)
    transaction.commit()
    assert database.balance() == 1


@pytest.mark.slow
def test_a_lock_that_is_taken(transaction, database, observer):
    with observer.lock("x"), pytest.raises(lessor.AcquireTimeout):
        transaction.lock("x", timeout=0)
    check_retry(transaction, database)


@pytest.mark.slow
def test_a_lease_that_is_lost(transaction, database, observer):
    def write_and_lose(lease):
        transaction.execute("UPDATE account SET balance = 10")
        observer.break_lease(lease.token, "stands for a pause")
        until(lambda: transaction.execute("SELECT 1") or not lease.held, "the holder knows")  # runs its event loop

    with pytest.raises(lessor.LeaseLost):  # noqa: PT012 - Django raises at the end of the block
        transaction.lock("x", write_and_lose, ttl=600)
        transaction.commit()
    check_retry(transaction, database)


@pytest.mark.slow
def test_a_newer_token(transaction, database):
    database.run("UPDATE lessor_fencing SET token = token + 1000000 WHERE name <> ''")
    with pytest.raises(StaleToken):
        transaction.lock("x", ttl=600)


@pytest.mark.slow
def test_a_lock_timeout_in_the_database(transaction, database):
    transaction.execute(STOP_WAITING[database.kind])
    with rival(database), pytest.raises(GuardBusy, match=r"timeout|is locked"):
        transaction.lock("x", ttl=600)
    check_retry(transaction, database)


@pytest.mark.slow
def test_a_deadlock_in_the_database(transaction, database):
    if database.kind == "sqlite":
        pytest.skip("it has only one writer")
    transaction.execute("UPDATE account SET balance = 10 WHERE id = 1")
    with rival(database) as cursor, ThreadPoolExecutor(1) as pool:
        if database.kind == "postgresql":  # which aborts the transaction that finds the cycle
            cursor.execute("SET deadlock_timeout = '1h'")
            transaction.execute("SET deadlock_timeout = 1")
        else:  # InnoDB aborts the one that has written less
            cursor.executemany("INSERT INTO account VALUES (%s, 0)", [(key,) for key in range(2, 100)])
        pool.submit(cursor.execute, "UPDATE account SET balance = 20 WHERE id = 1")
        try:
            if database.kind == "postgresql":
                until(lambda: database.run("SELECT 1 FROM pg_locks WHERE NOT granted"), "the rival waits")
            with pytest.raises(GuardBusy, match=r"(?i)deadlock"):
                transaction.lock("x", ttl=600)
        finally:
            transaction.rollback()
    check_retry(transaction, database)


@pytest.mark.slow
@pytest.mark.parametrize("transaction", ["REPEATABLE READ"], indirect=True)
def test_a_snapshot_from_before_the_previous_commit(transaction, database):
    if database.kind == "sqlite" and isinstance(transaction, SqlAlchemy):
        transaction.execute("BEGIN")  # sqlite3 would begin only at the first write
    transaction.read()
    database.run("UPDATE lessor_fencing SET token = token + 1 WHERE name <> ''")
    with pytest.raises(StaleSnapshot):
        transaction.lock("x", ttl=600)
    check_retry(transaction, database)


@pytest.mark.slow
def test_autocommit_mode(transaction, setup):
    if isinstance(transaction, Django):
        pytest.skip("its block always begins a transaction")
    with closing(open_stack(*setup, "AUTOCOMMIT")) as autocommitting, pytest.raises(NoTransaction):
        autocommitting.lock("x", ttl=600)


@pytest.mark.slow
def test_a_missing_table(transaction, database):
    database.run("DROP TABLE lessor_fencing")
    with pytest.raises(lessor.BadRequest, match=r"does not exist.*migrate"):
        transaction.lock("x", ttl=600)


@pytest.mark.slow
def test_ordinary_transactions_cause_no_warning(transaction, database, caplog):
    """Python's own warnings are errors in all tests."""
    warnings = []

    def collect(cursor):
        cursor.execute("SHOW WARNINGS")
        warnings.extend(cursor.fetchall())

    if database.kind in ("mariadb", "mysql"):
        transaction.after_each_statement(collect)
    log = Path(database.socket, "log")
    start = log.stat().st_size if database.kind == "postgresql" else None
    for name in ("new", "x", ("x", 1), ("x", 1), ("x", 2), "x", ("new parent", 1)):
        if database.kind == "postgresql":  # each driver has its own way to deliver notices, or none
            transaction.execute("SET LOCAL log_min_messages = notice")
        transaction.lock(name, ttl=600)
        transaction.write(transaction.read() + 1)
        transaction.commit()
    if database.kind == "postgresql":
        warnings += [
            line for line in log.read_bytes()[start:].splitlines() if b"WARNING:" in line or b"NOTICE:" in line
        ]
    warnings += [text for _, level, text in caplog.record_tuples if level >= logging.WARNING]
    assert (warnings, database.balance()) == ([], 7)


@pytest.mark.parametrize("driver", mostly_slow(["pysqlite", "aiosqlite"]))
@pytest.mark.parametrize("use_orm", mostly_slow([True, False]), ids=["session", "connection"])
@pytest.mark.parametrize("mode", mostly_deep(mostly_slow(["IMMEDIATE", "EXCLUSIVE"])))
def test_a_begin_handler_that_finds_sqlite_locked(request, observer, monkeypatch, driver, use_orm, mode):
    database = databases.create("sqlite", request)
    engine = make_engine(database, driver)

    @sqlalchemy.event.listens_for(getattr(engine, "sync_engine", engine), "begin")
    def begin(connection):
        connection.exec_driver_sql(STOP_WAITING["sqlite"])
        connection.exec_driver_sql(f"BEGIN {mode}")

    with closing(SqlAlchemy(engine, use_orm=use_orm)) as transaction:
        transaction.migrate()
        if mode == "EXCLUSIVE":  # with a schema, the search for the fence table is what begins the transaction
            monkeypatch.setattr("lessor.adapters.sqlalchemy.tables.declared_schemas", {"main"})
        with rival(database), pytest.raises(GuardBusy, match="is locked"):
            transaction.lock("x", ttl=600)
        check_retry(transaction, database)
