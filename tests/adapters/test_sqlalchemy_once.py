"""`once` sets no mark for work that a SQLAlchemy transaction could still roll back."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from contextvars import copy_context
from functools import partial

import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session

import lessor
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.adapters.sqlalchemy.once import WorkTransaction

from ..support.project import ROOT
from . import stacks
from .sites import NAME, make_site, site_cases

ADD = sqlalchemy.text("UPDATE account SET balance = balance + 10")
STACKS = [
    ("sqlite", None, "session+pysqlite session+aiosqlite"),
    ("postgresql", None, "session+psycopg session+asyncpg"),
    ("mariadb", None, "session+pymysql session+aiomysql"),
    ("mysql", None, "session+pymysql"),
]
on_all = pytest.mark.parametrize("site", site_cases(STACKS), indirect=True)


@pytest.fixture
def site(request, observer):
    if not hasattr(request, "param"):  # a test without `on_all`
        request.param = ("sqlite", None, "session+pysqlite")
    return make_site(request)


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Program:
    """Runs a test that is written as a coroutine with either API. With the blocking one, it never suspends."""

    def __init__(self, site):
        self.engine = stacks.make_engine(site.database, site.stack.partition("+")[2])
        self.is_async = self.engine.dialect.is_async
        self.session_class = AsyncSession if self.is_async else orm.Session

    def run(self, main):
        async def run_with_stack():
            async with AsyncExitStack() as self._stack:
                await main()

        self._finish(run_with_stack())

    def _finish(self, coroutine):
        if self.is_async:
            return asyncio.run(coroutine)
        try:
            coroutine.send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError

    async def enter(self, manager):
        return await self._stack.enter_async_context(manager) if self.is_async else self._stack.enter_context(manager)

    async def open(self, bind=None, **options):
        return await self.enter(self.session_class(bind or self.engine, **options))

    def once(self, work, *, shield=False, **options):
        make = partial(lessor.aio.once, shield=shield) if self.is_async else lessor.once
        return self._decorate(make(lambda: "pay", keep=600, timeout=60, **options), work)

    def job(self, work):
        api = lessor.aio if self.is_async else lessor
        return self._decorate(api.singleton(lambda: "pay", every="365d", until_success=True), work)

    def _decorate(self, decorator, work):
        if self.is_async:
            return decorator(work)
        blocking = decorator(lambda *args, **kwargs: self._finish(work(*args, **kwargs)))
        return lambda *args, **kwargs: done(blocking(*args, **kwargs))


@pytest.fixture
def program(site):
    return Program(site)


async def deposit(target, *, commits=True, name=NAME):
    await done(lock_transaction(target, name))
    await done(target.execute(ADD))
    if commits:
        await done(target.commit())
    return "paid"


@on_all
@pytest.mark.parametrize("how", ["positional", "keyword", "replay", "scoped", "savepoint"])
def test_a_session_inside_begin_is_refused_before_the_work(site, program, how):
    async def main():
        pay = program.once(deposit, replay=how == "replay", shield=True)
        session = argument = await program.open()
        if how == "scoped":
            argument = (async_scoped_session if program.is_async else orm.scoped_session)(lambda: session, lambda: 1)
            argument()
        await done(session.begin_nested() if how == "savepoint" else session.begin())
        with pytest.raises(lessor.LockMisused, match="inside begin"):
            await (pay(target=argument) if how == "keyword" else pay(argument))
        await done(session.commit())
        assert site.database.balance() == 0
        assert await pay(argument) == "paid"

    program.run(main)
    assert site.database.balance() == 10


@on_all
def test_a_job_with_until_success_refuses_the_same_transactions(site, program):
    async def main():
        pay, session = program.job(deposit), await program.open()
        await done(session.begin())
        with pytest.raises(lessor.LockMisused, match="inside begin"):
            await pay(target=session)
        await done(session.commit())
        with pytest.raises(lessor.LockMisused, match="still open"):
            await pay(await program.open(), commits=False)
        assert [await pay(session), await pay(session)] == ["paid", lessor.SKIPPED]

    program.run(main)
    assert site.database.balance() == 10


@on_all
def test_a_session_that_has_only_run_a_query_is_accepted(site, program):
    async def main():
        pay, session = program.once(deposit), await program.open()
        await done(session.execute(sqlalchemy.text("SELECT 1")))
        assert [await pay(session), await pay(session)] == ["paid", lessor.SKIPPED]

    program.run(main)
    assert site.database.balance() == 10


@pytest.mark.parametrize("error", [RuntimeError, LookupError, AttributeError])
def test_arguments_are_neither_evaluated_nor_given_a_session(observer, error):
    class Lazy:
        __class__ = property(lambda _: pytest.fail("evaluated"))

    def no_scope():
        raise error

    arguments = Lazy(), orm.scoped_session(pytest.fail), orm.scoped_session(pytest.fail, no_scope), orm.Session
    assert lessor.once(lambda: "pay", keep=600)(lambda *_: "paid")(*arguments) == "paid"


@on_all
@pytest.mark.parametrize("how", ["session", "shield", "replay", "connection", "its connection", "locked before"])
def test_a_transaction_that_is_left_open_is_rolled_back_and_not_marked(site, program, observer, how):
    async def main():
        async def work(*, commits):
            return await deposit(await done(owner.connection()) if how == "its connection" else owner, commits=commits)

        pay = program.once(work, shield=how == "shield", replay=how == "replay")
        owner = await (program.enter(program.engine.connect()) if how == "connection" else program.open())
        if how == "locked before":
            await done(lock_transaction(owner, NAME))
        with pytest.raises(lessor.LockMisused, match="still open"):
            await pay(commits=False)
        assert not owner.in_transaction()
        await done(owner.commit())
        assert site.database.balance() == 0
        assert await pay(commits=True) == "paid"
        await pay(commits=True)

    program.run(main)
    assert (site.database.balance(), observer.leases()) == (10, [])


def test_a_transaction_under_a_lease_is_rolled_back_too(site, observer):
    with site.open() as transaction:
        pay = lessor.once("pay", keep=600)(lambda: (transaction.lock(lease), transaction.execute(ADD.text)))
        with observer.acquire(NAME, ttl=600) as lease:
            with pytest.raises(lessor.LockMisused, match="still open"):
                pay()
            transaction.commit()
    assert site.database.balance() == 0


def test_a_transaction_that_only_the_caller_has_locked_is_left_alone(site):
    with site.open() as transaction:
        transaction.lock(NAME)
        transaction.execute(ADD.text)
        assert lessor.once("mail", keep=600)(lambda: "sent")() == "sent"
        transaction.commit()
    assert site.database.balance() == 10


@on_all
@pytest.mark.parametrize("through_connection", [False, True])
def test_a_sessions_commit_is_enough_in_an_outer_test_transaction(site, program, through_connection):
    async def main():
        async def work(session, *, commits):
            await deposit(await done(session.connection()) if through_connection else session, commits=False)
            return await done(session.commit()) if commits else None

        connection = await program.enter(program.engine.connect())
        await done(connection.execute(sqlalchemy.text("UPDATE account SET balance = 1")))
        pay, session = program.once(work), await program.open(connection, join_transaction_mode="create_savepoint")
        with pytest.raises(lessor.LockMisused, match="still open"):
            await pay(session, commits=False)
        assert [await pay(session, commits=True) for _ in range(2)] == [None, lessor.SKIPPED]
        assert await done(connection.scalar(sqlalchemy.text("SELECT balance FROM account"))) == 11

    program.run(main)
    assert site.database.balance() == 0


@pytest.mark.parametrize("driver", ["pysqlite", "aiosqlite"])
def test_a_transaction_of_another_thread_or_loop_is_rolled_back_at_its_commit(site, observer, driver):
    def in_thread(function, *args):
        return pool.submit(copy_context().run, function, *args).result()

    def work():
        if transaction._runner:
            transaction._runner.run(deposit(transaction.target, commits=False), context=copy_context())
        else:
            in_thread(lambda: (transaction.lock(NAME), transaction.execute(ADD.text)))

    with ThreadPoolExecutor(1) as pool, closing(stacks.open_stack(f"session+{driver}", site.database)) as transaction:
        with pytest.raises(lessor.LockMisused, match=r"will not commit.*keeps its locks"):
            lessor.once("pay", keep=600)(work)()
        assert len(observer.leases()) == 1
        with pytest.raises(lessor.LockMisused, match="left it open"):
            transaction.commit() if transaction._runner else in_thread(transaction.commit)
    assert (site.database.balance(), observer.leases()) == (0, [])


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_task_of_the_work_keeps_its_transaction_only_while_it_runs(site, has_ended):
    async def main():
        has_locked, may_commit, tasks = asyncio.Event(), asyncio.Event(), []

        async def step():
            await deposit(session, commits=False)
            has_locked.set()
            if not has_ended:
                await may_commit.wait()

        @lessor.aio.once("pay", keep=600, shield=False)
        async def pay():
            tasks.append(asyncio.create_task(step()))
            await (tasks[0] if has_ended else has_locked.wait())

        async with AsyncSession(stacks.make_engine(site.database, "aiosqlite")) as session:
            (outcome,) = await asyncio.gather(pay(), return_exceptions=True)
            assert isinstance(outcome, lessor.LockMisused) == has_ended
            may_commit.set()
            await tasks[0]
            await session.commit()

    asyncio.run(main())
    assert site.database.balance() == (0 if has_ended else 10)


def test_the_guides_example_credits_once_after_a_failed_commit(site):
    names, engine = {"models": stacks}, stacks.make_engine(site.database, "aiosqlite")
    source = (ROOT / "tests/frameworks/programs/bank_payments.py").read_text().replace("import models", "")
    exec(source.replace("timeout=2", "timeout=60"), names)  # the example's own timeout would not outlast a stall

    @sqlalchemy.event.listens_for(engine.sync_engine, "commit", once=True)
    def fail(_):
        raise ConnectionError

    async def main():
        with pytest.raises(ConnectionError):
            await names["credit_once"](engine, 1, "key", 5)
        return await asyncio.gather(*[names["credit_once"](engine, 1, "key", 5) for _ in range(20)])

    assert asyncio.run(main()) == [{"credited": 5}] * 20
    assert site.database.balance() == 5


def test_each_further_lock_does_not_check_all_earlier_ones(site, monkeypatch):
    checks, is_open = [], WorkTransaction.is_open
    monkeypatch.setattr(WorkTransaction, "is_open", lambda *arguments: checks.append(1) or is_open(*arguments))

    @lessor.once("pay", keep=600)
    def pay():
        with site.open() as transaction:
            for _ in range(50):
                transaction.lock(NAME, ttl=600)
            transaction.commit()

    pay()
    assert 0 < len(checks) <= 2 * 50
