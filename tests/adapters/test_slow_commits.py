"""A successor that has lost its fence to a savepoint, and has to wait for it while its predecessor commits.

On PostgreSQL, a statement does not see what was committed while it waited for a lock.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from lessor.fencing import StaleSnapshot, resource_of

from ..support.tiers import mostly_deep
from ..support.waiting import until
from .sites import NAME, make_site, site_cases
from .stacks import open_stack

STACKS = [
    ("postgresql", None, "django session+asyncpg"),
    ("postgresql", "REPEATABLE READ", "session+psycopg"),
    ("postgresql", "SERIALIZABLE", "django"),
]
PARENT, CHILD = NAME[:1], (*NAME, "row")


@pytest.fixture(params=site_cases(STACKS))
def site(request, observer):
    return make_site(request)


@contextmanager
def committing_slowly(site, commit):
    """Run the block while a transaction has its locks, and let that commit once the block waits for one of them."""
    is_locked = threading.Event()

    def stall():
        is_locked.set()
        until(lambda: site.database.run("SELECT 1 FROM pg_locks WHERE NOT granted"), "the successor waits")

    with ThreadPoolExecutor(1) as pool:
        committed = pool.submit(commit, stall)
        until(lambda: is_locked.is_set() or committed.done(), "the predecessor commits")
        yield
        committed.result()


def lose_fence_and_lease(predecessor, observer, name):
    lease = predecessor.roll_back_savepoint(lambda: predecessor.lock(name, ttl=600))
    lease.remaining = lambda: 600  # as if it were paused just after it had checked its deadline
    observer.break_lease(lease.token, "stands for a pause")


def fence_in_savepoint(successor, observer, by_name):
    target = NAME if by_name else observer.acquire(NAME, ttl=600)
    successor.roll_back_savepoint(lambda: successor.lock(target, ttl=600))
    # PostgreSQL itself would notice an update.
    successor.execute("INSERT INTO account SELECT 2, balance FROM account")
    return target


@pytest.mark.parametrize(("by_name", "noticed_by"), [(True, "commit"), (False, "lock")])
@pytest.mark.parametrize(
    ("name", "is_known"), mostly_deep([(NAME, False), (NAME, True), (PARENT, False), (CHILD, True)])
)
def test_a_predecessors_commit_is_noticed(site, observer, *, name, is_known, by_name, noticed_by):
    if name == CHILD and site.isolation == "SERIALIZABLE":
        pytest.skip("a parent does not check its children at this level")
    if is_known:
        site.deposit(name).result()
    with closing(open_stack("connection+psycopg", site.database)) as old, site.open() as successor:
        lose_fence_and_lease(old, observer, name)
        target = fence_in_savepoint(successor, observer, by_name)
        old.write(10)
        with (
            committing_slowly(site, lambda stall: (old.before_commit(stall), old.commit())),
            pytest.raises(StaleSnapshot),
        ):
            successor.commit() if noticed_by == "commit" else successor.lock(target)
    assert site.database.run("SELECT id, balance FROM account") == [(1, 10)]


@pytest.mark.parametrize("name", [NAME, PARENT, CHILD])
def test_a_predecessors_commit_is_noticed_although_its_row_has_been_pruned(site, observer, name):
    with closing(open_stack("connection+psycopg", site.database)) as old, site.open() as successor:
        lose_fence_and_lease(old, observer, name)
        fence_in_savepoint(successor, observer, by_name=True)
        old.commit()
        assert site.prune() == 1
        with pytest.raises(StaleSnapshot):
            successor.commit()


@pytest.mark.parametrize(("by_name", "is_known"), [(True, False), (False, True)])
def test_the_commit_of_a_guard_that_takes_no_advisory_lock_is_noticed(site, observer, is_known, by_name):
    if is_known:
        site.deposit().result()
    (lease := observer.acquire(NAME, ttl=600)).release()

    def commit(stall):
        with (
            closing(site.database.connect()) as connection,
            site.guard.transaction(connection, resource_of(lease), lease.token) as cursor,
        ):
            cursor.execute("UPDATE account SET balance = 10")
            stall()

    with site.open() as successor:
        fence_in_savepoint(successor, observer, by_name)
        with committing_slowly(site, commit), pytest.raises(StaleSnapshot):
            successor.commit()
    assert site.database.run("SELECT id, balance FROM account") == [(1, 10)]
