"""What a locked transaction guarantees, for each framework, driver, database and isolation level."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import lessor
from lessor.fencing import GuardBusy, SqlGuard, StaleSnapshot, StaleToken

from ..support import databases
from ..support.waiting import until
from .stacks import open_stack

NAME = ("account", 1)
STACKS = [
    ("sqlite", None, "django session+pysqlite connection+pysqlite session+aiosqlite"),
    ("postgresql", None, "django session+psycopg session+psycopg2 session+asyncpg connection+psycopg_async"),
    ("postgresql", "REPEATABLE READ", "connection+psycopg2"),
    ("postgresql", "SERIALIZABLE", "django session+psycopg session+asyncpg"),
    ("mariadb", None, "django session+pymysql connection+aiomysql"),
    ("mariadb", "REPEATABLE READ", "django"),
    ("mariadb", "SERIALIZABLE", "django session+pymysql"),
]


class Site:
    def __init__(self, database, stack, isolation):
        self.database, self.stack, self.isolation = database, stack, isolation
        self.guard = getattr(SqlGuard, database.kind)()

    def open(self):
        return closing(open_stack(self.stack, self.database, self.isolation))

    def deposit(self, name=NAME):
        """Add 1 in another thread, retrying as the documentation says."""

        def run():
            with self.open() as transaction:
                while True:
                    try:
                        transaction.lock(name)
                    except GuardBusy:
                        transaction.rollback()
                    else:
                        transaction.write(transaction.read() + 1)
                        return transaction.commit()

        pool = ThreadPoolExecutor(1)
        future = pool.submit(run)
        pool.shutdown(wait=False)
        return future

    def prune(self):
        with closing(self.database.connect()) as connection:
            return self.guard.prune(connection, keep=0)


@pytest.fixture(
    params=[
        pytest.param(
            (kind, isolation, stack), id=f"{kind}-{isolation}-{stack}", marks=[pytest.mark.deep] * (kind != "sqlite")
        )
        for kind, isolation, stacks in STACKS
        for stack in stacks.split()
    ]
)
def site(request, observer):
    kind, isolation, stack = request.param
    site = Site(databases.create(kind, request), stack, isolation)
    with site.open() as transaction:
        transaction.migrate()
    return site


@pytest.fixture
def transaction(site):
    with site.open() as transaction:
        yield transaction


@pytest.mark.parametrize(("end", "balance"), [("commit", 5), ("rollback", 0), ("close", 0)])
def test_the_lock_is_released_after_the_transaction_has_ended(site, observer, end, balance):
    with site.open() as transaction:
        lease = transaction.lock(NAME, ttl=600)
        held_at_commit = []
        transaction.before_commit(lambda: held_at_commit.append(bool(observer.validate(lease.token))))
        transaction.write(transaction.read() + 5)
        assert transaction.lock(NAME) is lease
        assert observer.validate(lease.token)
        if end != "close":
            getattr(transaction, end)()
            assert observer.leases() == []
    assert (observer.leases(), site.database.balance(), held_at_commit) == ([], balance, [True] * (end == "commit"))


def test_a_superseded_commit_comes_before_the_successors_read(site, transaction, observer):
    lease, successors = transaction.lock(NAME, ttl=600), []

    def supersede():
        observer.break_lease(lease.token, "stands for a pause")
        successors.append(site.deposit())
        until(lambda: observer.leases() or successors[0].done(), "the successor has the lock")

    transaction.write(transaction.read() + 10)
    transaction.before_commit(supersede)
    transaction.commit()
    successors[0].result(60)
    assert site.database.balance() == 11


@pytest.mark.parametrize("pruned", [False, True])
def test_a_holder_that_is_superseded_before_its_fence_reads_nothing(site, transaction, observer, monkeypatch, pruned):
    admit, thread = SqlGuard._admit_compared, threading.current_thread()

    def admit_late(guard, connection, name, token):
        if threading.current_thread() is thread:
            observer.break_lease(token, "stands for a pause")
            site.deposit().result(60)
            assert not pruned or site.prune() == 1
        return admit(guard, connection, name, token)

    monkeypatch.setattr(SqlGuard, "_admit_compared", admit_late)
    with pytest.raises(StaleToken):
        transaction.lock(NAME, ttl=600)


@pytest.mark.parametrize("history", ["new name", "known name", "pruned", "pruned again"])
def test_an_older_snapshot_is_never_read(site, transaction, observer, history):
    if (site.database.kind, site.isolation) == ("mariadb", "SERIALIZABLE"):
        pytest.skip("there are no snapshots: the first read would block the other writer")
    if history in ("known name", "pruned again"):
        site.deposit().result(60)
    if history == "pruned again":
        site.deposit("other").result(60)
        site.prune()
        site.deposit().result(60)
    before = transaction.read()
    site.deposit().result(60)
    if history.startswith("pruned"):
        assert site.prune() == 1
    try:
        transaction.lock(NAME, ttl=600)
    except StaleSnapshot:
        assert site.isolation or site.database.kind != "postgresql", "READ COMMITTED needs no retry"
        transaction.rollback()
        transaction.lock(NAME, ttl=600, timeout=60)
    assert transaction.read() == before + 1


def test_nothing_read_in_a_savepoint_that_was_rolled_back_overwrites_a_successor(site, transaction, observer):
    if site.database.kind != "postgresql":
        pytest.skip("the other databases keep their locks")
    transaction.read()
    lease, balance = transaction.roll_back_savepoint(lambda: (transaction.lock(NAME, ttl=600), transaction.read()))
    observer.break_lease(lease.token, "stands for a pause")
    site.deposit().result(60)
    with pytest.raises(Exception, match=r"stale|no longer held|serialize"):  # noqa: PT012
        transaction.write(balance + 10)
        transaction.commit()
    assert site.database.balance() == 1


def test_transactions_on_different_names_do_not_wait_for_each_other(site, transaction):
    if site.database.kind == "sqlite":
        pytest.skip("it has only one writer")
    transaction.lock("other", ttl=600)
    site.deposit().result(60)


def test_the_lock_outlasts_a_savepoint_that_is_rolled_back(site, transaction, observer):
    transaction.read()
    lease = transaction.roll_back_savepoint(lambda: transaction.lock(NAME, ttl=600))
    assert observer.validate(lease.token)
    assert transaction.lock(NAME) is lease
    transaction.write(transaction.read() + 1)
    transaction.commit()
    assert (observer.leases(), site.database.balance()) == ([], 1)


def test_several_names_are_all_locked_and_fenced(site, transaction, observer):
    first = transaction.lock("a", ttl=600)
    rest = transaction.lock([lessor.write("c"), lessor.write("a"), lessor.write("b", 1)], ttl=600)
    assert transaction.lock(("a", "below")) is first
    with pytest.raises(lessor.LockMisused):
        transaction.lock("b")
    transaction.commit()
    rows = site.database.run("SELECT name, token FROM lessor_fencing WHERE token > 0")
    tokens = {(name if isinstance(name, str) else name.decode()).partition("/")[2]: token for name, token in rows}
    assert tokens == {"a": first.token, "a/below": first.token, "b/1": rest.token, "c": rest.token}
    assert observer.leases() == []


def test_failures_name_their_remedy_and_hold_no_lock(site, transaction, observer):
    with observer.lock(NAME), pytest.raises(lessor.AcquireTimeout):
        transaction.lock(NAME, timeout=0)
    with pytest.raises(lessor.BadRequest, match="exclusive"):
        transaction.lock(lessor.read("x"))
    transaction.rollback()
    site.database.run(f"INSERT INTO lessor_fencing VALUES ('{observer.namespace}/account/1', 1000000)")
    with pytest.raises(StaleToken, match="DELETE FROM lessor_fencing"):
        transaction.lock(NAME, ttl=600)
    transaction.rollback()
    site.database.run("DROP TABLE lessor_fencing")
    with pytest.raises(lessor.BadRequest, match=r"does not exist.*migrate"):
        transaction.lock(NAME, ttl=600)
    transaction.rollback()
    with observer.lock("other"), pytest.raises(lessor.AcquireTimeout):
        transaction.lock("other", timeout=0)  # lets an asyncio client send its release
    assert observer.wait_free(NAME, timeout=60)
