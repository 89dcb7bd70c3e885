"""The parts of `lock_transaction` that are specific to SQLAlchemy."""

import asyncio
import gc
from contextlib import closing

import pytest
from sqlalchemy import event, orm, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker

import lessor
from lessor.adapters.sqlalchemy import lock_transaction, prune
from lessor.fencing import NoTransaction, SqlGuard, StaleSnapshot, StaleToken

from ..support import databases
from ..support.tiers import database_tier
from ..support.waiting import until
from .stacks import Account, Base, make_engine

DRIVERS = {"sqlite": "pysqlite", "postgresql": "psycopg", "mariadb": "pymysql"}
ON_SERVERS = [pytest.param(kind, marks=database_tier(kind)) for kind in ("postgresql", "mariadb")]
on_all = pytest.mark.parametrize("database", ["sqlite", *ON_SERVERS], indirect=True)

pytestmark = pytest.mark.usefixtures("observer")


def create(kind, request):
    database = databases.create(kind, request)
    Base.metadata.create_all(make_engine(database, DRIVERS[kind]))
    return database


@pytest.fixture
def database(request):
    return create(getattr(request, "param", "sqlite"), request)


@pytest.fixture
def engine(database):
    return make_engine(database, DRIVERS[database.kind])


@pytest.fixture
def session(engine):
    with orm.Session(engine) as session:
        yield session


@pytest.mark.slow
@pytest.mark.parametrize("through_connection", [False, True])
def test_objects_are_read_again_and_pending_changes_are_kept(database, session, through_connection):
    account = session.get(Account, 1)
    session.add(Account(id=2, balance=7))
    database.run("UPDATE account SET balance = 5")
    lease = lock_transaction(session.connection() if through_connection else session, "x")
    account.balance += 1
    assert lock_transaction(session, "x", timeout=60) is lease
    session.commit()
    assert database.run("SELECT * FROM account") == [(1, 6), (2, 7)]


@on_all
def test_a_lost_lease_rolls_the_commit_back(database, engine, observer):
    with pytest.raises(lessor.LeaseLost), orm.Session(engine) as session, session.begin():  # noqa: PT012
        lease = lock_transaction(session, "x")
        session.get(Account, 1).balance = 1
        observer.break_lease(lease.token, "for a test")
        assert lease.lost.wait(60)
    with engine.begin() as connection:
        lock_transaction(connection, "x")
    assert database.balance() == 0


def test_no_error_follows_a_savepoint_that_sqlite3_has_committed(database, session, observer):
    with session.begin_nested():
        lease = lock_transaction(session, "x")
        session.get(Account, 1).balance = 1
    observer.break_lease(lease.token, "for a test")
    assert lease.lost.wait(60)
    session.commit()
    assert database.balance() == 1


@pytest.mark.parametrize("use_session", [False, True])
def test_a_forgotten_await_commits_nothing(database, use_session):
    async def main():
        engine = make_engine(database, "aiosqlite")
        async with AsyncSession(engine) if use_session else engine.connect() as target, target.begin():
            lock_transaction(target, "x").close()
            await target.execute(text("UPDATE account SET balance = 1"))

    with pytest.raises(lessor.LockMisused, match="not awaited"):
        asyncio.run(main())
    assert database.balance() == 0


def test_a_with_statement_that_releases_early_commits_nothing(database, session):
    with lock_transaction(session, "x"):
        session.get(Account, 1).balance = 1
    with pytest.raises(lessor.LockMisused, match="without `with`"):
        session.commit()
    session.rollback()
    assert database.balance() == 0


@pytest.mark.slow
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
@pytest.mark.parametrize(("offset", "error"), [(-1, StaleSnapshot), (1, StaleToken), (None, None)])
def test_a_commit_after_a_savepoint_undid_the_fence_fails_if_another_holder_wrote(
    database, session, observer, offset, error
):
    observer.acquire("x").release()
    savepoint = session.begin_nested()
    lease = lock_transaction(session, "x")
    savepoint.rollback()
    account = session.get(Account, 1)
    account.balance += 1
    if error is None:
        session.commit()
    else:
        name = f"{lease.namespace}/x"
        with closing(database.connect()) as other, SqlGuard.postgresql().transaction(other, name, lease.token + offset):
            other.execute("UPDATE account SET balance = 10")
        with pytest.raises(error):
            session.commit()
    assert (database.balance(), observer.leases()) == (10 if error else 1, [])


@on_all
def test_autocommit_is_refused(database, observer):
    with make_engine(database, DRIVERS[database.kind], "AUTOCOMMIT").connect() as connection:
        with pytest.raises(NoTransaction):
            lock_transaction(connection, "x")
        assert observer.wait_free("x", timeout=60)


def test_the_documented_workaround_for_sqlite_transactions_works(database, engine):
    event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        lock_transaction(connection, "x")
        connection.execute(text("UPDATE account SET balance = 1"))
        connection.commit()
        assert prune(connection, keep=0) == 1
    assert database.balance() == 1


def test_one_lease_covers_all_databases_of_a_session(request, engine, observer):
    other = make_engine(create("sqlite", request), "pysqlite")
    held_at_commit = []
    for each in (engine, other):
        event.listen(each, "commit", lambda _: held_at_commit.append(len(observer.leases())))
    with orm.Session(engine, binds={Account: other}) as session, session.begin():
        assert lock_transaction(session, "x") is lock_transaction(session, "x", bind=other)
    assert (held_at_commit, observer.leases()) == ([1, 1], [])


def test_sessions_inside_a_connections_transaction_keep_the_lock_until_it_ends(engine, observer):
    with engine.begin() as connection:
        connection.execute(text("UPDATE account SET balance = 1"))
        for _ in range(2):
            with orm.Session(connection, join_transaction_mode="create_savepoint") as session, session.begin():
                lease = lock_transaction(session, "x", timeout=60)
        assert lease.held
    assert observer.leases() == []


@pytest.mark.slow
def test_an_abandoned_session_releases_its_lock(engine, observer):
    lock_transaction(orm.Session(engine), "x", ttl=600)
    until(lambda: gc.collect() >= 0 and not observer.leases(), "it is released")


@pytest.mark.slow
def test_scoped_sessions_work(database, engine, observer):
    scoped = orm.scoped_session(orm.sessionmaker(engine))
    assert lock_transaction(scoped, "x").held
    scoped.remove()

    async def main():
        scoped = async_scoped_session(async_sessionmaker(make_engine(database, "aiosqlite")), asyncio.current_task)
        assert (await lock_transaction(scoped, "x", timeout=0)).held
        await scoped.remove()

    asyncio.run(main())
    assert observer.leases() == []


def test_a_cancelled_task_releases_its_lock(database, observer):
    async def work(locked):
        async with AsyncSession(make_engine(database, "aiosqlite")) as session, session.begin():
            await lock_transaction(session, "x", ttl=600)
            locked.set()
            await asyncio.Future()

    async def main():
        task = asyncio.create_task(work(locked := asyncio.Event()))
        await locked.wait()
        task.cancel()
        await asyncio.wait([task])

    asyncio.run(main())
    assert observer.leases() == []


def test_misuse_is_refused(database, engine, session, observer):
    with pytest.raises(lessor.BadRequest, match="session or connection, got Engine"):
        lock_transaction(engine, "x")
    with pytest.raises(lessor.BadRequest, match="new connection"):
        prune(session)

    async def main():
        async with AsyncSession(make_engine(database, "aiosqlite")) as async_session:
            await async_session.run_sync(lock_transaction, "x")

    with pytest.raises(lessor.BadRequest, match="would block the event loop"):
        asyncio.run(main())
    assert observer.leases() == []


@on_all
def test_prune_keeps_the_newest_rows(database, engine):
    for number in range(3):
        with engine.begin() as connection:
            lock_transaction(connection, ("row", number))
    with engine.connect() as connection:
        assert prune(connection, keep=1) == 2
    assert len(database.run("SELECT * FROM lessor_fencing WHERE name <> '' AND token > 0")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("use_session", [False, True])
def test_nothing_runs_while_another_task_is_still_locking(database, observer, use_session):
    async def main():
        async with make_engine(database, "aiosqlite").begin() as connection, AsyncSession(connection) as session:
            with await asyncio.to_thread(observer.acquire, "x"):
                task = asyncio.create_task(lock_transaction(session if use_session else connection, "x"))
                await asyncio.sleep(0)
                with pytest.raises(lessor.LockMisused, match="not awaited"):
                    await connection.exec_driver_sql("UPDATE account SET balance = 1")
            await task

    asyncio.run(main())
    assert database.balance() == 0


@pytest.mark.parametrize("name", ["_commit_impl", "_rollback_impl", "_sessions", "_connections"])
def test_a_missing_private_name_fails_before_locking(session, observer, name):
    connection = session.connection()
    owner = {"_sessions": orm.session, "_connections": session.get_transaction()}.get(name, type(connection))
    with pytest.MonkeyPatch.context() as patched:
        patched.delattr(owner, name)
        with pytest.raises(lessor.BadRequest, match=f"does not support SQLAlchemy .*{name}"):
            lock_transaction(connection, "x")
    assert observer.leases() == []


def test_a_commit_that_bypasses_the_checks_fails(database, session, observer):
    lock_transaction(session, "x", ttl=600)
    session.get(Account, 1).balance = 1
    del session.connection()._commit_impl  # as if SQLAlchemy no longer called it
    with pytest.raises(lessor.BadRequest, match="does not support SQLAlchemy"):
        session.commit()
    assert observer.wait_free("x", timeout=60)
    assert database.balance() == 0
