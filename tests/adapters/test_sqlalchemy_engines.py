"""A session whose model has another engine than the one that `lock_transaction` fences."""

import gc
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from sqlalchemy import event, orm, text

import lessor
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.adapters.sqlalchemy.transaction import _listen

from ..support import databases
from ..support.waiting import until
from .sites import NAME, make_site, site_cases
from .stacks import ASYNC_DRIVERS, Account, Base, SqlAlchemy, make_engine

STACKS = [
    ("sqlite", None, "session+pysqlite session+aiosqlite"),
    ("postgresql", None, "session+psycopg session+asyncpg"),
    ("postgresql", "REPEATABLE READ", "session+psycopg"),
    ("mariadb", None, "session+pymysql session+aiomysql"),
    ("mysql", None, "session+pymysql"),
]


@pytest.fixture(params=site_cases(STACKS))
def site(request, observer):
    return make_site(request)


@pytest.fixture
def shop(request, site):
    """The accounts are in the site's database. The default engine has a SQLite file."""
    driver = site.stack.partition("+")[2]
    database = databases.create("sqlite", request)
    Base.metadata.create_all(make_engine(database, "pysqlite"))
    main = make_engine(database, "aiosqlite" if driver in ASYNC_DRIVERS else "pysqlite")
    bank = make_engine(site.database, driver, site.isolation)
    with closing(SqlAlchemy(main, use_orm=True)) as transaction:
        session = getattr(transaction.target, "sync_session", transaction.target)
        session.bind_mapper(Account, sync_bank := getattr(bank, "sync_engine", bank))
        yield SimpleNamespace(transaction=transaction, session=session, main=session.bind, bank=sync_bank, bind=bank)


def end_first(session, engine, monkeypatch):
    """A session ends its connections in the order of a set."""
    entries = session.get_transaction()._connections

    def in_order(items):
        return sorted(set(items), key=lambda entry: entry is not entries[engine])

    def make_set(items=()):
        return in_order(items) if type(items) is type(entries.values()) else set(items)

    monkeypatch.setattr(orm.session, "set", make_set, raising=False)


@pytest.mark.parametrize("first", ["main", "bank"])
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_the_lock_lasts_until_every_engine_has_ended(site, shop, observer, monkeypatch, first, ending):
    held = []
    for engine in (shop.main, shop.bank):
        event.listen(engine, ending, lambda connection: held.append((connection.engine, lease.held)))
    for _ in range(2):
        lease = shop.transaction.lock(NAME, ttl=600, timeout=0)
        shop.transaction.write(shop.transaction.read() + 1)
        end_first(shop.session, getattr(shop, first), monkeypatch)
        getattr(shop.transaction, ending)()
        assert observer.leases() == []
    assert (held[0][0], [each for _, each in held]) == (getattr(shop, first), [True] * 4)
    assert site.database.balance() == 2 * (ending == "commit")


@pytest.mark.parametrize("first", ["main", "bank"])
def test_no_engine_commits_after_the_lease_was_lost(site, shop, observer, monkeypatch, first):
    lease = shop.transaction.lock(NAME, ttl=600)
    shop.transaction.write(shop.transaction.read() + 1)
    observer.break_lease(lease.token, "stands for a pause")
    shop.transaction._wait(lease.lost.wait())
    end_first(shop.session, getattr(shop, first), monkeypatch)
    with pytest.raises(lessor.LeaseLost):
        shop.transaction.commit()
    shop.transaction.rollback()
    assert site.database.balance() == 0
    assert shop.transaction.lock(NAME, timeout=60).token > lease.token


@pytest.mark.filterwarnings("ignore:transaction already deassociated")  # SQLAlchemy rolls back the committed one too
@pytest.mark.parametrize("ending", ["rollback", "close"])
def test_the_lock_is_released_if_the_other_engine_fails_to_commit(shop, observer, monkeypatch, ending):
    event.listen(shop.bank, "commit", lambda _: 1 / 0)
    shop.transaction.lock(NAME, ttl=600)
    shop.transaction.read()
    end_first(shop.session, shop.main, monkeypatch)
    with pytest.raises(ZeroDivisionError):
        shop.transaction.commit()
    shop.transaction._wait(getattr(shop.transaction.target, ending)())
    assert observer.leases() == []


def test_a_listener_after_the_commit_finds_the_lock_released(shop):
    held = []
    event.listen(shop.session, "after_commit", lambda _: held.append(lease.held))
    lease = shop.transaction.lock(NAME, ttl=600)
    shop.transaction.read()
    shop.transaction.commit()
    assert held == [False]


def test_listeners_work_on_a_connection_that_has_already_fired_events(shop):
    calls = []

    def listen(session):
        connection = session.connection({"bind": shop.bank})
        event.listen(connection, "before_execute", lambda *_: calls.append("program"))
        connection.execute(text("SELECT 1"))
        with ExitStack() as listeners:
            for name in ("before_execute", "before_cursor_execute"):
                _listen(listeners, connection, name, lambda *_: calls.append("lessor"))
            connection.execute(text("SELECT 1"))
        connection.execute(text("SELECT 1"))

    shop.transaction._run(listen)
    assert calls == ["program", "program", "lessor", "lessor", "program"]


@pytest.mark.parametrize("has_listener", [False, True])
def test_a_write_from_a_snapshot_that_is_older_than_the_lock_is_refused(site, shop, has_listener):
    if has_listener:
        event.listen(shop.bank, "after_cursor_execute", lambda *_: None)
    shop.transaction.read()
    site.database.run("UPDATE account SET balance = 10")
    shop.transaction.lock(NAME, ttl=600)
    shop.transaction.write(shop.transaction.read() + 10)
    if site.isolation or site.database.kind in ("mariadb", "mysql"):
        with pytest.raises(lessor.LockMisused, match=r"before the session's first query$"):
            shop.transaction.commit()
        shop.transaction.rollback()
        shop.transaction.lock(NAME, timeout=0)
        shop.transaction.write(shop.transaction.read() + 10)
    shop.transaction.commit()
    assert site.database.balance() == 20


def test_an_engine_that_was_opened_before_the_lock_can_be_fenced_too(site, shop):
    shop.transaction._run(lambda session: session.connection({"bind": shop.bank}))
    assert shop.transaction.lock(NAME, ttl=600) is shop.transaction.lock(NAME, bind=shop.bind)
    shop.transaction.write(shop.transaction.read() + 10)
    shop.transaction.commit()
    assert site.database.balance() == 10


@pytest.mark.slow
def test_a_session_that_is_abandoned_between_two_commits_releases_its_lock(request, observer):
    main, bank = [make_engine(databases.create("sqlite", request), "pysqlite") for _ in range(2)]
    Base.metadata.create_all(main)
    session = orm.Session(main, binds={Account: bank})
    lease = lock_transaction(session, NAME, ttl=600)
    session.get(Account, 1)
    session.connection().commit()
    assert lease.held
    del session
    until(lambda: gc.collect() >= 0 and not observer.leases(), "it is released")


@pytest.mark.parametrize("how", ["after an earlier lock", "before both are fenced", "on a new connection"])
def test_changes_that_are_pending_at_the_lock_are_not_refused(site, shop, how):
    if how == "after an earlier lock":
        shop.transaction.lock("earlier", ttl=600)
    if how != "on a new connection":
        shop.transaction._run(lambda session: session.connection({"bind": shop.bank}))
    shop.session.add(Account(id=50, balance=0))
    shop.transaction.lock(NAME, ttl=600)
    if how == "before both are fenced":
        shop.transaction.lock(NAME, bind=shop.bind)
    if how != "after an earlier lock":
        shop.transaction.write(shop.transaction.read() + 10)
    shop.transaction.commit()
    assert len(site.database.run("SELECT id FROM account WHERE id = 50")) == 1


@pytest.fixture
def engines(request, observer):
    """A default engine, and one for the accounts."""
    main, bank = [make_engine(databases.create("sqlite", request), "pysqlite") for _ in range(2)]
    Base.metadata.create_all(main)
    return main, bank


def deposit(session):
    lease = lock_transaction(session, NAME, ttl=600, timeout=0)
    session.get(Account, 1).balance += 10
    session.flush()
    return lease


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
def test_the_lock_ends_with_connections_that_the_program_ends_itself(engines, step, ending):
    with engines[0].connect() as main, engines[1].connect() as bank:
        main.begin(), bank.begin()
        with orm.Session(main, binds={Account: bank}) as session:
            lease = deposit(session)
            for connection in [main, bank][::step]:
                assert lease.held
                getattr(connection, ending)()
            assert not lease.held


def test_the_lock_outlasts_a_session_that_has_joined_another_connection(engines, observer):
    with engines[1].begin() as bank:
        for _ in range(2):
            with orm.Session(engines[0], binds={Account: bank}) as session:
                lease = deposit(session)
                session.commit()
            assert lease.held
    assert observer.leases() == []


@pytest.mark.parametrize("site", site_cases([("mariadb", None, "session+pymysql")]), indirect=True)
def test_mariadb_refuses_a_second_commit_under_a_lock_that_has_outlasted_the_first(site, engines, observer):
    main = make_engine(site.database, "pymysql")
    with engines[1].begin() as bank, orm.Session(main, binds={Account: bank}) as session:
        deposit(session)
        session.commit()
        with pytest.raises(lessor.LockMisused, match="commit that connection first"):
            deposit(session)
    assert observer.leases() == []


def test_a_test_can_have_an_outer_transaction_for_each_engine(engines, observer):
    with engines[0].connect() as main, engines[1].connect() as bank:
        for connection in (main, bank):
            connection.execute(text("UPDATE account SET balance = 0"))
        for _ in range(2):
            with orm.Session(main, binds={Account: bank}, join_transaction_mode="create_savepoint") as session:
                deposit(session)
                session.commit()
        assert bank.scalar(text("SELECT balance FROM account WHERE id = 1")) == 20
    assert observer.leases() == []
