"""Transactions under a lease that the caller already holds. Successors lock by name, which works as in 0.9.0."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import lessor
from lessor.adapters.fences import Fences
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.fencing import GuardBusy, SqlGuard, StaleSnapshot, StaleToken, resource_of

from ..docs.manual import example
from ..support import databases
from ..support.tiers import mostly_deep, mostly_slow
from ..support.waiting import until
from . import stacks
from .sites import NAME, STACKS, make_site, site_cases

RELATIVES = [(NAME, NAME), ("account", NAME), (NAME, "account")]


def on(*table):
    return pytest.mark.parametrize("site", site_cases(table), indirect=True)


ON_POSTGRESQL = on(*[stack for stack in STACKS if stack[0] == "postgresql"])
READ_COMMITTED = on(("postgresql", None, "django session+asyncpg"))
EACH_API = on(("sqlite", None, "django session+pysqlite session+aiosqlite"))
DJANGO = on(("sqlite", None, "django"))


@pytest.fixture(params=site_cases([stack for stack in STACKS if stack[0] in ("sqlite", "postgresql")]))
def site(request, observer):
    return make_site(request)


@pytest.fixture
def job(site):
    with site.open() as transaction:
        yield transaction


@pytest.fixture
def lease(observer):
    return observer.acquire(NAME, ttl=600)


def commit_batch(transaction, lease):
    try:
        assert transaction.lock(lease) is lease
        transaction.write(transaction.read() + 10)
        transaction.commit()
    finally:
        transaction.rollback()


def lose_unnoticed(observer, lease):
    """As when a process is paused just after it has checked its deadline."""
    lease.remaining = lambda: 600
    observer.break_lease(lease.token, "stands for a pause")


@contextmanager
def successor_on(site, isolation=None):
    with closing(stacks.open_stack("connection+psycopg", site.database, isolation)) as successor:
        yield successor


# --- successors ------------------------------------------------------------------------------------------------------


@READ_COMMITTED
@pytest.mark.parametrize(("name", "other"), mostly_deep(RELATIVES))
def test_a_second_commit_cannot_hide_behind_a_successors_savepoint(site, job, observer, name, other):
    commit_batch(job, lease := observer.acquire(name, ttl=600))
    lose_unnoticed(observer, lease)
    with successor_on(site) as successor:
        _, balance = successor.roll_back_savepoint(lambda: (successor.lock(other, ttl=600), successor.read()))
        with pytest.raises(StaleToken):
            commit_batch(job, lease)
        successor.write(balance + 1)
        successor.commit()
    assert site.database.balance() == 11


@on(("postgresql", None, "session+psycopg"))
def test_a_statement_that_commits_makes_a_name_as_doubtful_as_a_lease(site, job, observer):
    lease = job.lock(NAME, ttl=600)
    job.execute("COMMIT")
    balance = job.read()
    lose_unnoticed(observer, lease)
    with successor_on(site) as successor:
        successor.roll_back_savepoint(lambda: successor.lock(NAME, ttl=600))
        job.write(balance + 1)
        with pytest.raises(StaleToken):
            job.commit()


@on(*[("postgresql", level, "session+psycopg") for level in (None, "REPEATABLE READ")])
def test_the_fence_table_may_be_a_view_without_system_columns(site, job, lease):
    site.database.run("ALTER TABLE lessor_fencing RENAME TO rows", "CREATE VIEW lessor_fencing AS SELECT * FROM rows")
    commit_batch(job, lease)
    commit_batch(job, lease)
    assert site.database.balance() == 20


@ON_POSTGRESQL
def test_a_later_lock_does_not_hide_that_an_earlier_one_was_lost(site, job, lease):
    job.lock("before", ttl=600)
    job.roll_back_savepoint(lambda: job.lock(lease))
    job.lock("after", ttl=600)
    in_thread(commit_own_batch, site, lease)
    with pytest.raises(StaleSnapshot):
        job.commit()


@ON_POSTGRESQL
def test_a_batch_locks_its_fence_again_after_a_savepoint(site, job, lease):
    commit_batch(job, lease)
    job.roll_back_savepoint(lambda: job.lock(lease))
    free, select = [], "SELECT token FROM lessor_fencing WHERE token > 0 FOR UPDATE SKIP LOCKED"
    job.before_commit(lambda: free.append(site.database.run(select)))
    job.commit()
    assert free == [[]]


@on(*[("postgresql", level, "session+psycopg") for level in (None, "REPEATABLE READ", "SERIALIZABLE")])
@pytest.mark.parametrize("other", [NAME, "account"])
@pytest.mark.parametrize("by_name", [False, True])
def test_a_predecessor_that_commits_after_a_savepoint_is_noticed(site, job, observer, other, by_name):
    with successor_on(site) as old:
        lose_unnoticed(observer, old.roll_back_savepoint(lambda: old.lock(other, ttl=600)))
        target = NAME if by_name else observer.acquire(NAME, ttl=600)
        _, balance = job.roll_back_savepoint(lambda: (job.lock(target, ttl=600), job.read()))
        old.write(old.read() + 1)
        old.commit()
    job.execute(f"INSERT INTO account VALUES (2, {balance})")  # PostgreSQL itself would notice an update
    with pytest.raises(StaleSnapshot):
        job.commit()


@on(("sqlite", None, "session+pysqlite"), ("postgresql", None, "session+psycopg"))
def test_a_transaction_that_has_missed_a_predecessors_commit_cannot_commit_regardless(site, job, observer):
    (lease := observer.acquire(NAME, ttl=600)).release()
    job.lock(NAME, ttl=600)
    job.execute("ROLLBACK")  # unlike a savepoint, this also unlocks SQLite
    with closing(site.database.connect()) as old, site.guard.transaction(old, resource_of(lease), lease.token):
        pass
    with pytest.raises(StaleSnapshot):
        job.lock(NAME)
    with pytest.raises(StaleSnapshot):
        job.commit()


@on(("postgresql", None, "django"))
@pytest.mark.parametrize(
    ("isolation", "name", "other"),
    mostly_deep(
        [("REPEATABLE READ", *pair) for pair in RELATIVES] + [("SERIALIZABLE", *pair) for pair in RELATIVES[:2]]
    ),
)
@pytest.mark.parametrize("during_pruning", [False, True])
def test_a_snapshot_between_two_commits_is_refused(
    site, job, observer, monkeypatch, *, isolation, name, other, during_pruning
):
    """Under SERIALIZABLE, a parent does not check its children, whichever way they were locked."""
    commit_batch(job, lease := observer.acquire(name, ttl=600))
    delete_rows = SqlGuard._delete_rows

    def commit_again():
        assert successor.read() == 10
        commit_batch(job, lease)

    def delete_late(*arguments):
        commit_again()
        return delete_rows(*arguments)

    with successor_on(site, isolation) as successor, monkeypatch.context() as patch:
        patch.setattr(SqlGuard, "_delete_rows", delete_late)
        assert not (site.prune if during_pruning else commit_again)()
        lease.release()
        with pytest.raises(StaleSnapshot):
            successor.lock(other, ttl=600)


@pytest.mark.slow
def test_a_superseded_batch_commits_before_the_successor_reads(site, job, observer, lease):
    successors = []

    def supersede():
        lose_unnoticed(observer, lease)
        successors.append(site.deposit())
        until(lambda: observer.leases() or successors[0].done(), "the successor has the lock")

    commit_batch(job, lease)
    job.before_commit(supersede)
    commit_batch(job, lease)
    successors[0].result(60)
    for _ in ("with its row", "pruned"):
        with pytest.raises(StaleToken):
            job.lock(lease)
        job.rollback()
        site.prune()
    assert site.database.balance() == 21


@ON_POSTGRESQL
def test_a_lost_lease_is_stale_also_if_its_row_was_pruned_after_the_snapshot(site, job, observer, lease):
    commit_batch(job, lease)
    job.read()
    site.prune()
    lose_unnoticed(observer, lease)
    with pytest.raises(StaleToken):
        job.lock(lease)


@on(("sqlite", None, "session+pysqlite"), ("postgresql", None, "session+psycopg"))
def test_a_lost_lease_does_not_lower_a_pruned_fence_even_if_its_caller_commits(site, job, observer, lease):
    lose_unnoticed(observer, lease)
    site.deposit().result(60)
    site.prune()
    with pytest.raises(StaleToken):
        job.lock(lease)
    job.commit()
    assert (lease.token,) not in site.database.run("SELECT token FROM lessor_fencing")


# --- transactions that share the lease -------------------------------------------------------------------------------


def in_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def commit_own_batch(site, lease):
    with site.open() as other:
        commit_batch(other, lease)


@ON_POSTGRESQL
@pytest.mark.parametrize("noticed_by", ["commit", "lock", "child"])
def test_a_batch_fails_if_another_commits_while_its_fence_is_unlocked(site, job, lease, noticed_by):
    job.roll_back_savepoint(lambda: job.lock(lease))
    assert job.read() == 0
    in_thread(commit_own_batch, site, lease)
    with pytest.raises(StaleSnapshot):
        job.commit() if noticed_by == "commit" else job.lock(lease if noticed_by == "lock" else (*NAME, "row"))


@on(("postgresql", None, "session+psycopg"), ("sqlite", None, "session+pysqlite"))
def test_a_batch_that_has_been_overtaken_cannot_commit_regardless(site, job, lease):
    job.lock(lease)
    balance = job.read()
    job.execute("COMMIT")  # the only way to lose SQLite's lock
    in_thread(commit_own_batch, site, lease)
    job.write(balance + 1)
    with pytest.raises(StaleSnapshot):
        job.lock(lease)
    with pytest.raises(StaleSnapshot):
        job.commit()
    assert site.database.balance() == 10


@on(("sqlite", None, "django session+pysqlite"), ("postgresql", None, "django session+psycopg"))
def test_batches_that_keep_their_fences_can_run_in_parallel(site, lease):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: commit_own_batch(site, lease), range(12)))
    assert site.database.balance() == 120


@READ_COMMITTED
def test_a_commit_in_another_database_does_not_fail_a_batch(site, job, lease, request):
    job.roll_back_savepoint(lambda: job.lock(lease))
    elsewhere = site.database._replace(name=f"other_{lease.token}")
    with closing(site.database.connect()) as connection:
        connection.autocommit = True
        connection.execute(f"CREATE DATABASE {elsewhere.name}")
    elsewhere.run("CREATE TABLE account (id INTEGER, balance INTEGER)", "INSERT INTO account VALUES (1, 0)")
    for database, stack in [(elsewhere, "session+psycopg"), (databases.create("sqlite", request), "session+pysqlite")]:
        with closing(stacks.open_stack(stack, database)) as other:
            other.migrate()
            commit_batch(other, lease)
    commit_batch(job, lease)
    assert site.database.balance() == 10


# --- the lease -------------------------------------------------------------------------------------------------------


def test_the_lease_outlasts_commits_rollbacks_and_pruning(site, job, observer, lease):
    commit_batch(job, lease)
    job.lock(lease)
    job.rollback()
    site.deposit("newer").result(60)
    assert site.prune() == 2
    commit_batch(job, lease)
    commit_batch(job, lease)
    assert (site.database.balance(), [view.token for view in observer.leases()]) == (31, [lease.token])


@on(("sqlite", None, "django session+aiosqlite"), ("postgresql", None, "django session+psycopg"))
@pytest.mark.parametrize("end", mostly_deep(mostly_slow(["unnoticed", "lost", "released", "shared"]), keep=2))
def test_a_commit_fails_without_the_lease(site, job, observer, lease, end):
    job.lock(lease)
    job.write(job.read() + 1)
    action, error = {
        "unnoticed": (lambda: lose_unnoticed(observer, lease), StaleToken),
        "lost": (
            lambda: (observer.break_lease(lease.token, "x"), lease.lost.wait(), lease.release()),
            lessor.LeaseLost,
        ),
        "released": (lease.release, lessor.LockMisused),
        "shared": (lease.share, lessor.LockMisused),
    }[end]
    action()
    with pytest.raises(error):
        job.commit()
    assert site.database.balance() == 0


@READ_COMMITTED
def test_an_open_batch_does_not_hold_up_pruning(site, job, lease):
    commit_batch(job, lease)
    site.deposit("newer").result(60)
    job.lock(lease)
    assert site.prune() == 1
    job.commit()


@DJANGO
def test_a_test_case_fails_like_production_if_the_lease_is_released_first(job, lease):
    from django.db import transaction

    from lessor.adapters.django import locked_transaction

    test_case = transaction.atomic(job.alias)
    test_case._from_testcase = True
    with test_case:
        with pytest.raises(lessor.LockMisused), job._atomic, lease, locked_transaction(lease, using=job.alias):
            job.write(1)
        assert job.read() == 0


@DJANGO
@pytest.mark.parametrize("savepoint", [True, False])
def test_a_test_case_confirms_the_lease_without_further_queries(job, observer, lease, savepoint):
    from django.db import transaction

    from lessor.adapters.django import locked_transaction

    test_case, statements = transaction.atomic(job.alias), []
    test_case._from_testcase = True

    @locked_transaction(lease, using=job.alias, savepoint=savepoint)
    def write_batch():
        job.write(1)
        lose_unnoticed(observer, lease)
        job.connection.execute_wrappers.append(lambda run, *call: statements.append(call[0]) or run(*call))

    with test_case:
        with pytest.raises(StaleToken):
            write_batch()
        assert job.connection.needs_rollback or job.read() == 0
    assert not [statement for statement in statements if "lessor_fencing" in statement]


@EACH_API
def test_only_exclusive_leases_are_accepted(site, job, observer):
    for resources in (lessor.read("a"), lessor.units("a", 1, 1), [lessor.write("a"), lessor.read("b")]):
        with observer.lock(resources) as lease, pytest.raises(lessor.BadRequest, match="exclusive"):
            job.lock(lease)
    with observer.lock_any(["a", "b", "c"], count=2) as lease:
        commit_batch(job, lease)
    assert site.database.run("SELECT token FROM lessor_fencing WHERE token > 0") == [(lease.token,)] * 2
    with pytest.raises(lessor.BadRequest, match="pass its lease"):
        job.lock(leadership := observer.election("leader").campaign())
    commit_batch(job, leadership.lease)


@on(("mariadb", None, "django session+pymysql"), ("mysql", None, "django"))
def test_innodb_refuses_a_lease(job, lease):
    with pytest.raises(lessor.BadRequest, match="PostgreSQL or SQLite"):
        commit_batch(job, lease)
    assert lease.held


@EACH_API
def test_a_batch_may_lock_the_same_name_or_a_child(job, observer, lease):
    for _ in range(2):
        job.lock(lease)
        assert job.lock(NAME, timeout=0) is job.lock((*NAME, "row"), timeout=0) is lease
        assert job.lock(own := job.lock("other", ttl=600)) is own
        job.commit()
    assert [view.token for view in observer.leases()] == [lease.token]


@EACH_API
def test_a_lease_of_another_namespace_does_not_stand_in_for_a_name(job, node, observer):
    with lessor.connect(node.endpoints, observer.namespace + "2") as other, other.lock(NAME) as lease:
        job.lock(lease)
        assert job.lock(NAME).namespace == observer.namespace
        assert job.lock(lease) is lease


@EACH_API
@pytest.mark.parametrize(("timeout", "error"), [(None, lessor.LockMisused), (0, lessor.AcquireTimeout)])
def test_the_name_of_an_enclosing_lock_is_answered_with_advice(job, observer, timeout, error):
    with lessor.lock(NAME), pytest.raises(error, match="pass its lease"):
        job.lock(NAME, timeout=timeout)
    with lessor.lock(lessor.read(*NAME)), pytest.raises(error) as caught:
        job.lock(NAME, timeout=timeout)
    assert "pass its lease" not in str(caught.value)


@DJANGO
def test_one_database_may_commit_twice_while_another_uses_the_lease(site, job, lease, request):
    with closing(stacks.open_stack("django", databases.create("sqlite", request))) as other:
        other.migrate()
        other.lock(lease)
        commit_batch(job, lease)
        commit_batch(job, lease)
        other.commit()
    assert (site.database.balance(), lease.held) == (20, True)


@DJANGO
def test_a_decorator_takes_a_lease(site, job, lease):
    from lessor.adapters.django import locked_transaction

    for target in (lease, lambda held: held):
        locked_transaction(target, using=job.alias)(lambda held: job.write(job.read() + 1))(lease)
    assert (site.database.balance(), lease.held) == (2, True)


@on(("sqlite", None, "django"), ("postgresql", None, "django"))
def test_the_guides_import_is_finished_by_its_successor(site, job, observer):
    exec(example("# importer.py").text, names := {})
    names["locked_transaction"], begun = partial(names["locked_transaction"], using=job.alias), []

    def import_next_batch():
        begun.append(done := job.read())
        job.write(done + 1)
        if len(begun) == 3:
            observer.break_lease(observer.leases()[0].token, "stands for a pause")
        return done < 4

    with pytest.raises((lessor.LeaseLost, StaleToken)):
        names["run_import"](7, import_next_batch)
    names["run_import"](7, import_next_batch)
    assert (begun, site.database.balance()) == ([0, 1, 2, 2, 3, 4], 5)


@DJANGO
def test_the_guides_import_repeats_a_batch_after_a_stale_snapshot(site, job, monkeypatch):
    exec(example("# importer.py").text, names := {})
    names["locked_transaction"] = partial(names["locked_transaction"], using=job.alias)
    verify, failures = Fences.verify, [False, True, True, False]

    def verify_or_fail(fences):
        if failures.pop(0):
            raise StaleSnapshot("dataset/7")
        verify(fences)

    def import_next_batch():
        job.write((done := job.read()) + 1)
        return done < 1

    monkeypatch.setattr(Fences, "verify", verify_or_fail)
    names["run_import"](7, import_next_batch)
    assert (failures, site.database.balance()) == ([], 2)


@DJANGO
def test_the_guides_import_connects_before_it_locks(site, job, observer):
    exec(example("# importer.py").text, names := {})
    names |= {"locked_transaction": partial(names["locked_transaction"], using=job.alias), "connection": job.connection}
    job.connection.close()
    observer.acquire(("dataset", 7), ttl=600)
    names["lessor"] = SimpleNamespace(lock=partial(lessor.lock, timeout=0))
    with pytest.raises(lessor.AcquireTimeout):
        names["run_import"](7, pytest.fail)
    assert job.connection.connection is not None


# --- leases of the asyncio client ------------------------------------------------------------------------------------


@on(("sqlite", None, "session+aiosqlite"), ("postgresql", None, "session+asyncpg"))
def test_an_asyncio_lease_fences_an_asyncio_session(site, job, observer):
    commit_batch(job, lease := job._wait(lessor.aio.default_client().acquire(NAME, ttl=600)))
    commit_batch(job, lease)
    lose_unnoticed(observer, lease)
    with pytest.raises(StaleToken):
        commit_batch(job, lease)
    assert site.database.balance() == 20


@on(("sqlite", None, "django session+pysqlite"))
def test_an_asyncio_lease_fences_a_thread_but_does_not_block_its_loop(site, observer, monkeypatch):
    monkeypatch.setenv("DJANGO_ALLOW_ASYNC_UNSAFE", "1")

    def work(lease):
        with site.open() as job:
            commit_batch(job, lease)

    async def main():
        lease, loop = await lessor.aio.default_client().acquire(NAME, ttl=600), asyncio.get_running_loop()
        with ThreadPoolExecutor(1) as pool:
            await loop.run_in_executor(pool, work, lease)
            with pytest.raises(lessor.BadRequest, match="event loop"):
                work(lease)
            lose_unnoticed(observer, lease)
            with pytest.raises(StaleToken):
                await loop.run_in_executor(pool, work, lease)

    asyncio.run(main())
    assert site.database.balance() == 10


@on(("sqlite", None, "session+aiosqlite"), ("postgresql", None, "session+asyncpg"))
def test_the_guides_asyncio_import_is_finished_by_its_successor(site, observer):
    exec(example("# bank_import.py").text.replace("import models", ""), names := {"models": stacks})
    engine, begun = stacks.make_engine(site.database, site.stack.partition("+")[2]), []

    async def fetch(after):
        begun.append(after)
        if len(begun) == 2:
            observer.break_lease(observer.leases()[0].token, "stands for a pause")
        return [stacks.Account(id=after + 1, balance=0)] * (after < 4)

    async def main():
        return await asyncio.gather(*[names["import_accounts"](engine, fetch) for _ in "ab"], return_exceptions=True)

    first, second = sorted(asyncio.run(main()), key=lambda result: result is None)  # either may connect first
    assert isinstance(first, lessor.LeaseLost | StaleToken)
    assert (second, begun) == (None, [1, 2, 2, 3, 4])


@on(("sqlite", None, "session+aiosqlite"))
def test_the_guides_asyncio_import_fails_after_a_stray_statement(site, observer):
    stray = '        await connection.exec_driver_sql("SELECT 1")\n        while True:'
    text = example("# bank_import.py").text.replace("import models", "").replace("        while True:", stray)
    exec(text, names := {"models": stacks})

    async def fetch(after):
        return [stacks.Account(id=after + 1, balance=0)] * (after < 4)

    with pytest.raises(InvalidRequestError, match="already initialized"):
        asyncio.run(names["import_accounts"](stacks.make_engine(site.database, "aiosqlite"), fetch))


@on(("postgresql", None, "session+asyncpg session+psycopg_async"))
def test_the_guides_lock_timeout_ends_a_wait_and_lets_batches_commit(site, observer):
    exec(example("# bank_import.py").text.replace("import models", ""), names := {"models": stacks})
    driver = site.stack.partition("+")[2]
    [line] = [line for line in example("server_settings").text.splitlines() if driver.startswith(line.split()[-1])]

    async def run(line, *, reports_progress):
        async def fetch(after):
            if reports_progress:
                async with AsyncSession(engine) as second:
                    await lock_transaction(second, leases[-1])
            return [stacks.Account(id=after + 1, balance=0)] * (after < 3)

        scope = {"create_async_engine": create_async_engine, "url": stacks.make_engine(site.database, driver).url}
        exec(line, scope)
        engine, leases = scope["engine"], []
        names["lock_transaction"] = lambda session, lease: leases.append(lease) or lock_transaction(session, lease)
        try:
            await names["import_accounts"](engine, fetch)
        finally:
            await engine.dispose()

    with pytest.raises(GuardBusy):
        asyncio.run(run(line.replace("30s", "100ms"), reports_progress=True))
    asyncio.run(run(line, reports_progress=False))
    assert site.database.run("SELECT count(*) FROM account") == [(3,)]
