"""A plain lock refuses a SQLAlchemy write that it would not protect. `once` repeats work that a session has lost."""

import asyncio
import gc
import logging
import uuid
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import fastapi
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import ForeignKey, create_engine, event, select, text, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    WriteOnlyMapped,
    joinedload,
    mapped_column,
    relationship,
    sessionmaker,
)
from sqlalchemy.sql.expression import FunctionElement

import lessor
from lessor.adapters.sqlalchemy import fence_table, lock_transaction
from lessor.client.shared import late_release

from ..support.startup.adjustments import PATIENCE_S
from ..support.waiting import until


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(default=0)
    audits: WriteOnlyMapped["Audit"] = relationship(passive_deletes=True)


class Card(Base):
    __tablename__ = "card"
    id: Mapped[int] = mapped_column(ForeignKey("account.id"), primary_key=True)
    account: Mapped[Account] = relationship()


class Audit(Base):
    __tablename__ = "audit"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int | None] = mapped_column(ForeignKey("account.id"))


class Page(Base):
    __tablename__ = "page"
    id: Mapped[int] = mapped_column(primary_key=True)
    views: Mapped[int] = mapped_column(default=0)
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class SqliteNow(FunctionElement):
    inherit_cache = True


@compiles(SqliteNow, "sqlite")
def compile_now(*_, **__):
    return "CURRENT_TIMESTAMP"


fence_table(Base.metadata)


@pytest.fixture
def engine(tmp_path, node, monkeypatch):
    monkeypatch.setattr("lessor.client.shared.settings.location._configured", None)
    lessor.configure(node.endpoints, uuid.uuid4().hex)
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all([Account(id=1), Card(id=1), Page(id=1)])
    yield engine
    engine.dispose()


@pytest.fixture
def session(engine):
    with Session(engine) as session:
        yield session


def deposit(session, **options):
    session.get_one(Account, 1, **options).balance += 10


def deposit_by_statement(session):
    session.execute(update(Account).values(balance=session.scalar(select(Account.balance)) + 10))


def deposit_through_a_join(session):
    session.scalars(select(Card).options(joinedload(Card.account))).one().account.balance += 10


def deposit_in_a_savepoint(session, end):
    savepoint = session.begin_nested()
    deposit(session)
    session.flush()
    getattr(savepoint, end)()


def count_view(session):
    session.get_one(Page, 1).views += 1


def deposit_after_many_queries(session):
    account = session.get_one(Account, 1)
    for _ in range(250):
        session.scalar(select(Card.id))
    account.balance += 10


def deposit_after_a_commit(session):
    account = session.get_one(Account, 1)
    balance = account.balance
    session.commit()
    account.balance = balance + 10


def deposit_in_two_savepoints(session):
    outer = session.begin_nested()
    deposit_in_a_savepoint(session, "commit")
    outer.rollback()


def deposit_on_a_connection(session):
    with session.bind.begin() as connection:
        session.info["other"] = other = Session(connection)
        deposit(other)
        other.flush()


REFUSED = {
    "a value from before a commit": deposit_after_a_commit,
    "a keyword": lambda session: setattr(session.scalar(statement=select(Account)), "balance", 1),
    "one dialect": lambda session: setattr(session.scalar(select(Account, SqliteNow())), "balance", 1),
    "objects": lambda session: session.get(Account, 2) or session.bulk_save_objects(Account(id=n) for n in (2, 3)),
    "pending": deposit,
    "flushed": lambda session: (deposit(session), session.flush()),
    "a statement": deposit_by_statement,
    "an eager join": deposit_through_a_join,
    "a legacy query": lambda session: (session.query(Account).count(), session.query(Account).update({"balance": 1})),
    "mappings": lambda session: session.bulk_update_mappings(
        Account, [{"id": session.query(Account.id).scalar(), "balance": 1}]
    ),
    "check, then insert": lambda session: session.get(Account, 2) or session.add(Account(id=2)),
    "a delete": lambda session: session.delete(session.get_one(Card, 1)),
    "a committed savepoint": partial(deposit_in_a_savepoint, end="commit"),
    "many queries": deposit_after_many_queries,
}
ALLOWED = {
    "an audit row in a collection": lambda session: session.get_one(Account, 1).audits.add(Audit()),
    "FOR UPDATE and a plain read": lambda session: (
        session.get(Account, 1, with_for_update=True),
        deposit_by_statement(session),
    ),
    "a savepoint inside one that is rolled back": deposit_in_two_savepoints,
    "a connection that commits": deposit_on_a_connection,
    "a commit": lambda session: (deposit(session), session.commit()),
    "a rollback": lambda session: (deposit(session), session.flush(), session.rollback()),
    "an audit row": lambda session: (session.get(Account, 1), session.add(Audit()), session.flush()),
    "FOR UPDATE": partial(deposit, with_for_update=True),
    "a version column": count_view,
    "a write before the read": lambda session: (
        session.execute(update(Account).values(balance=1)),
        session.get(Account, 1),
    ),
    "the same value": lambda session: setattr(session.get_one(Account, 1), "balance", 0),
    "a savepoint that is rolled back": partial(deposit_in_a_savepoint, end="rollback"),
}


@pytest.mark.parametrize("work", REFUSED)
def test_a_change_that_commits_after_the_block_is_refused(session, work):
    with pytest.raises(lessor.LockMisused, match=r"commit inside the block.*guards_rows=False$"), lessor.lock("x"):
        REFUSED[work](session)
    assert not lessor.lock("x").locked()


@pytest.mark.parametrize("work", ALLOWED)
def test_a_change_that_cannot_be_lost_is_allowed(session, work):
    with lessor.lock("x") as lease:
        ALLOWED[work](session)
    assert lease.state is lessor.LeaseState.RELEASED


def in_block(lock, work):
    with lock:
        work()


def by_hand(lock, work):
    lock.acquire()
    work()
    lock.release()


def on_a_stack(lock, work):
    with ExitStack() as stack:
        stack.enter_context(lock)
        work()


LOCKS = {
    "try_lock": lambda work, **options: in_block(lessor.try_lock("x", **options), work),
    "decorator": lambda work, **options: lessor.lock(lambda: "x", **options)(work)(),
    "by hand": lambda work, **options: by_hand(lessor.lock("x", **options), work),
    "exit stack": lambda work, **options: on_a_stack(lessor.lock("x", **options), work),
    "lease": lambda work, **options: in_block(lessor.default_client().acquire("x", **options), work),
    "lock_any": lambda work, **options: in_block(lessor.lock_any(["x", "y"], **options), work),
    "reentrant": lambda work, **options: in_block(lessor.default_client().reentrant_lock("x", **options), work),
    "cached": lambda work, **options: in_block(lessor.default_client().cached_lock("x", **options), work),
    "singleton": lambda work, **options: lessor.singleton("x", **options)(work)(),
}


@pytest.mark.parametrize("kind", LOCKS)
def test_every_exclusive_lock_refuses_unless_it_guards_no_rows(session, kind):
    LOCKS[kind](lambda: deposit(session), guards_rows=False)
    session.commit()
    with pytest.raises(lessor.LockMisused, match="'account'"):
        LOCKS[kind](lambda: deposit(session))


def test_the_option_exempts_only_its_own_lock(session):
    with pytest.raises(lessor.LockMisused, match="'account-1'"), lessor.lock("account-1"):
        in_block(lessor.lock("api", guards_rows=False), lambda: deposit(session))


def test_a_lock_is_not_blamed_for_what_came_before_it(session):
    with lessor.lock("outer"):
        deposit(session)
        in_block(lessor.lock("inner"), lambda: session.add(Audit()))
        session.commit()
    session.autoflush = False
    with lessor.lock("outer"):
        deposit(session)
        in_block(lessor.lock("later"), lambda: session.scalar(select(Account.id)))
        session.commit()
    for shared in (lessor.lock(lessor.read("x")), lessor.semaphore("y", 2)):
        in_block(shared, lambda: deposit_by_statement(session))


def test_a_write_in_autocommit_mode_has_committed(engine):
    with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session, lessor.lock("x"):
        deposit_by_statement(session)
    with Session(engine) as session:
        assert session.get_one(Account, 1).balance == 10


def test_asyncio_refuses_its_own_session_but_not_that_of_a_task_that_it_has_only_started(engine):
    async def in_background(async_engine, has_changed, may_commit):
        async with AsyncSession(async_engine) as session, session.begin():
            await session.run_sync(deposit)
            has_changed.set()
            await may_commit.wait()

    async def main():
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        has_changed, may_commit = asyncio.Event(), asyncio.Event()
        async with lessor.aio.lock("x"):
            task = asyncio.create_task(in_background(async_engine, has_changed, may_commit))
            await has_changed.wait()
        may_commit.set()
        await task
        with pytest.raises(lessor.LockMisused):
            async with AsyncSession(async_engine) as session, session.begin(), lessor.aio.lock("x"):
                await session.run_sync(deposit)
        await async_engine.dispose()

    asyncio.run(main())


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_lock_in_a_dependency_lasts_until_the_commit_or_logs_an_error(engine, monkeypatch, caplog, is_async, is_late):
    monkeypatch.setattr(late_release, "WAIT_MS", 1 if is_late else 1000 * PATIENCE_S)
    app, held_at_commit = fastapi.FastAPI(), []

    def is_locked():
        return lessor.lock("x").locked()

    def get_session():
        with Session(engine) as session, session.begin():
            yield session
            if is_late:
                until(lambda: "gave up waiting for a commit" in caplog.text and not is_locked(), "the wait ends")
            held_at_commit.append(is_locked())

    def lock_account(session=fastapi.Depends(get_session)):  # noqa: B008
        with lessor.lock("x", ttl=600):
            yield session.get_one(Account, 1)

    async def lock_account_async(session=fastapi.Depends(get_session)):  # noqa: B008
        async with lessor.aio.lock("x", ttl=600):
            yield session.get_one(Account, 1)

    @app.post("/")
    def view(account=fastapi.Depends(lock_account_async if is_async else lock_account)):  # noqa: B008
        account.balance += 10

    with TestClient(app) as http:
        assert http.post("/").status_code == 200
        until(lambda: not is_locked(), "the commit releases the lock")
    with Session(engine) as session:
        assert (session.get_one(Account, 1).balance, held_at_commit) == (10, [not is_late])
    assert [each.levelno for each in caplog.records if each.name == "lessor.client"] == [logging.ERROR] * is_late


class OwnLock:
    async def __aenter__(self):
        self.lease = await lessor.aio.default_client().acquire("x")

    async def __aexit__(self, *_):
        await asyncio.shield(self.lease.release())


def lock_in_a_thread():
    with lessor.lock("x"):
        yield


async def lock_through_a_class():
    async with OwnLock():
        yield


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("dependency", [lock_in_a_thread, lock_through_a_class])
def test_a_lock_in_a_dependency_covers_the_queries_of_the_route(engine, monkeypatch, dependency, is_async):
    monkeypatch.setattr(late_release, "WAIT_MS", 1000 * PATIENCE_S)
    app, held_at_commit = fastapi.FastAPI(), []

    def get_session():
        with Session(engine) as session, session.begin():
            yield session
            held_at_commit.append(lessor.lock("x").locked())

    def view(session=fastapi.Depends(get_session), _=fastapi.Depends(dependency)):  # noqa: B008
        deposit(session)

    async def async_view(session=fastapi.Depends(get_session), _=fastapi.Depends(dependency)):  # noqa: B008
        deposit(session)

    app.post("/")(async_view if is_async else view)
    with TestClient(app) as http:
        assert http.post("/").status_code == 200
        until(lambda: not lessor.lock("x").locked(), "the commit releases the lock")
    assert held_at_commit == [True]


def test_a_context_manager_in_a_route_is_no_dependency(session):
    app = fastapi.FastAPI()
    app.post("/")(lambda: in_block(contextmanager(lock_in_a_thread)(), lambda: deposit(session)))
    with TestClient(app) as http, pytest.raises(lessor.LockMisused):
        http.post("/")


# --- once ------------------------------------------------------------------------------------------------------------

ONCE = {
    "once": lambda **options: lessor.once(lambda: "x", keep="1h", **options),
    "replay": lambda **options: lessor.once(lambda: "x", keep="1h", replay=True, **options),
    "until_success": lambda **options: lessor.singleton(lambda: "x", every="365d", until_success=True, **options),
}


def count_runs(decorator, engine, work, end, before=lambda _: None):
    """Deliver an event twice, and end the first delivery's session with `end`."""
    runs = []

    @decorator
    def handle(session):
        work(session)
        runs.append(1)

    sessions = [Session(engine)]
    before(sessions[0])
    handle(sessions[0])
    end(sessions)
    with Session(engine) as session:
        handle(session)
        session.commit()
    for session in sessions:
        session.close()
    return len(runs)


def record(session):
    session.add(Audit())


ENDS = {
    "commit": (1, lambda sessions: sessions[0].commit()),
    "rollback": (2, lambda sessions: sessions[0].rollback()),
    "close": (2, lambda sessions: sessions[0].close()),
    "drop": (2, lambda sessions: (sessions.clear(), gc.collect())),
    "a later savepoint is rolled back": (
        1,
        lambda sessions: (sessions[0].begin_nested().rollback(), sessions[0].commit()),
    ),
    "a later savepoint commits": (2, lambda sessions: (sessions[0].begin_nested().commit(), sessions[0].rollback())),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("kind", ONCE)
def test_work_repeats_if_its_changes_are_lost(engine, caplog, kind, end):
    runs, finish = ENDS[end]
    assert count_runs(ONCE[kind](), engine, record, finish) == runs
    assert ("no longer counts as done" in caplog.text) == (runs == 2)


def swallow_a_conflict(session):
    record(session)
    session.flush()
    session.add(Card(id=1))
    with suppress(IntegrityError):
        session.flush()


@pytest.mark.parametrize("work", [deposit_after_a_commit, lambda session: session.bulk_save_objects([Audit()])])
def test_work_repeats_however_it_has_made_its_changes(engine, work):
    assert count_runs(ONCE["once"](), engine, work, ENDS["rollback"][1]) == 2


def test_work_repeats_if_it_has_swallowed_the_error_that_lost_its_changes(session):
    handle = ONCE["once"]()(swallow_a_conflict)
    handle(session)
    session.rollback()
    assert handle(session) is not lessor.SKIPPED


def test_work_that_is_committed_does_not_repeat_whatever_ends_its_session(engine):
    handle = lessor.once(lambda name: name, keep="1h")(lambda name, session: record(session))
    with engine.begin() as connection, Session(connection) as session:
        handle("bound", session)
        session.flush()
    event.listen(make_session := sessionmaker(engine), "after_commit", lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError), make_session() as session:  # noqa: PT012
        handle("hook", session)
        session.commit()
    assert [handle(name, None) for name in ("bound", "hook")] == [lessor.SKIPPED] * 2


@pytest.mark.parametrize("kind", ["once", "replay"])
def test_work_that_has_outlived_its_lease_repeats_if_its_changes_are_lost(session, kind):
    runs = []

    @ONCE[kind]()
    def handle():
        record(session)
        runs.append(1)
        if len(runs) == 1:
            client = lessor.default_client()
            client.break_lease(client.describe("x")[0].token, "a test")

    with suppress(lessor.LeaseLost):
        handle()
    session.rollback()
    handle()
    assert len(runs) == 2


@pytest.mark.parametrize("kind", ONCE)
def test_work_that_has_lost_nothing_of_its_own_does_not_repeat(engine, kind):
    """The query flushes the caller's audit row, which is not the work's."""
    assert count_runs(ONCE[kind](), engine, lambda session: session.get(Account, 1), ENDS["close"][1], record) == 1


@pytest.mark.parametrize("kind", ONCE)
def test_work_that_is_no_rows_keeps_its_mark_and_may_run_in_a_transaction(engine, kind):
    assert count_runs(ONCE[kind](guards_rows=False), engine, record, ENDS["rollback"][1], Session.begin) == 1


@pytest.mark.parametrize("has_written", [None, "before", "after"])
def test_a_locked_session_may_stay_open_only_if_it_has_nothing_to_commit(session, has_written):
    @ONCE["once"]()
    def handle():
        if has_written == "before":
            session.execute(text("UPDATE account SET balance = 1"))
        lock_transaction(session, "order")
        lock_transaction(session, "customer")
        session.get(Account, 1)
        if has_written == "after":
            session.execute(text("UPDATE account SET balance = 1"))

    if has_written:
        with pytest.raises(lessor.LockMisused, match="still open"):
            handle()
    else:
        handle()
        session.close()
        assert handle() is lessor.SKIPPED
