"""A write under a plain lock never commits after the release, and the programs in which it cannot keep working."""

import gc
import re
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from unittest.mock import Mock

import pytest
from django.core.management import call_command
from django.db import IntegrityError, connections, transaction
from django.test import TestCase

import lessor
from lessor.adapters.django import locked_transaction

from ..docs.manual import manual_text
from ..support import databases
from ..support.tiers import database_tier, mostly_slow
from ..support.waiting import until
from .django_accounts import accounts, add
from .stacks import add_django_database

KINDS = [pytest.param(kind, marks=database_tier(kind)) for kind in ("sqlite", "postgresql", "mariadb", "mysql")]
on_all = pytest.mark.parametrize("database", KINDS, indirect=True)

pytestmark = pytest.mark.usefixtures("observer")


@pytest.fixture
def database(request):
    return databases.create(getattr(request, "param", "sqlite"), request)


@pytest.fixture
def alias(database):
    return add_django_database(database)


def inside(lock, work):
    with lock:
        work()


def inside_twice(lock, work):
    with lock:
        inside(lock, lambda: None)
        work()


@contextmanager
def wrapped(lock):
    with lock:
        yield


BLOCKS = {
    "lock": lambda _, work: inside(lessor.lock("x"), work),
    "try_lock": lambda _, work: inside(lessor.try_lock("x"), work),
    "decorator": lambda _, work: lessor.lock("x")(work)(),
    "name function": lambda _, work: lessor.lock(lambda: "x")(lambda: work())(),  # noqa: PLW0108
    "context manager": lambda _, work: inside(wrapped(lessor.lock("x")), work),
    "write_lock": lambda client, work: inside(client.write_lock("x"), work),
    "lock_all": lambda client, work: inside(client.lock_all([lessor.read("y"), "x"]), work),
    "lock_any": lambda _, work: inside(lessor.lock_any(["x", "y"]), work),
    "reentrant": lambda client, work: inside_twice(client.reentrant_lock("x"), work),
    "reentrant decorator": lambda client, work: client.reentrant_lock("x")(work)(),
    "cached": lambda client, work: inside(client.cached_lock("x"), work),
    "cached decorator": lambda client, work: client.cached_lock("x")(work)(),
    "singleton": lambda _, work: lessor.singleton("x")(work)(),
    "acquired lease": lambda client, work: inside(client.acquire("x"), work),
    "tried lease": lambda client, work: inside(client.try_acquire("x"), work),
    "resumed lease": lambda client, work: inside(client.resume(lessor.default_client().acquire("x").ticket()), work),
}
each_block = pytest.mark.parametrize("kind", mostly_slow(BLOCKS))


def acquire(lock):
    lock.acquire()
    return lock.release


def enter(lock):
    lock.__enter__()
    return lambda: lock.__exit__(None, None, None)


def push(lock):
    stack = ExitStack()
    stack.enter_context(lock)
    return stack.close


BY_HAND = {  # each takes the lock, and returns the function that releases it
    "lock": lambda _: acquire(lessor.lock("x")),
    "no wait": lambda client: acquire(client.lock("x", wait_for_release=False)),
    "lock_any": lambda _: acquire(lessor.lock_any(["x", "y"])),
    "reentrant": lambda client: acquire(client.reentrant_lock("x")),
    "lease": lambda client: client.acquire("x").release,
    "tried lease": lambda client: client.try_acquire("x").release,
    "__enter__": lambda _: enter(lessor.lock("x")),
    "cached __enter__": lambda client: enter(client.cached_lock("x")),
    "exit stack": lambda _: push(lessor.lock("x")),
}
each_by_hand = pytest.mark.parametrize("kind", mostly_slow(BY_HAND))

WRITES = {
    "save": lambda rows: rows.get().save(),
    "create": lambda rows: rows.create(id=2, balance=0),
    "update": lambda rows: rows.update(balance=5),
    "delete": lambda rows: rows.get().delete(),
    "delete a query": lambda rows: rows.delete(),
    "bulk_create": lambda rows: rows.bulk_create([rows.model(id=2, balance=0)]),
    "bulk_update": lambda rows: rows.bulk_update([rows.model(id=1, balance=5)], ["balance"]),
    "get_or_create": lambda rows: rows.get_or_create(id=2, balance=0),
    "update_or_create": lambda rows: rows.update_or_create(id=1, defaults={"balance": 5}),
}


def refused():
    return pytest.raises(lessor.LockMisused, match=r"locked_transaction.*before the transaction.*on_commit")


def wait_until_free(observer):
    until(lambda: not observer.leases(), "the release")


@each_block
def test_every_block_refuses_a_write_that_would_commit_after_it(database, alias, observer, kind):
    with transaction.atomic(alias):
        with refused():
            BLOCKS[kind](observer, lambda: transaction.atomic(alias)(add)(alias))
        wait_until_free(observer)
        assert accounts(alias).get().balance == 0
        add(alias)  # the lock has ended
    assert database.balance() == 1


@each_block
def test_every_block_may_read_or_commit_inside(database, alias, observer, kind):
    with transaction.atomic(alias):
        add(alias)
        BLOCKS[kind](observer, lambda: accounts(alias).get_or_create(id=1))
        add(alias)
        transaction.on_commit(lambda: BLOCKS[kind](observer, lambda: add(alias)), alias)
    BLOCKS[kind](observer, lambda: transaction.atomic(alias)(add)(alias))
    assert database.balance() == 4


@on_all
def test_every_kind_of_write_is_refused_before_it_is_sent(alias):
    for write in WRITES.values():
        sent = []
        record = lambda execute, sql, *rest, sent=sent: (sent.append(sql.split()[0]), execute(sql, *rest))[1]  # noqa: E731
        with refused(), transaction.atomic(alias), lessor.lock("x"), connections[alias].execute_wrapper(record):
            write(accounts(alias))
        assert not {"INSERT", "UPDATE", "DELETE"}.intersection(sent)


@each_by_hand
@pytest.mark.parametrize("is_taken_first", [False, True])
def test_a_release_before_the_commit_frees_the_lock_and_raises(database, alias, observer, kind, is_taken_first):
    release = BY_HAND[kind](observer) if is_taken_first else None
    with transaction.atomic(alias):
        release = release or BY_HAND[kind](observer)
        transaction.atomic(alias)(add)(alias)
        with refused():
            release()
        wait_until_free(observer)
    assert database.balance() == 1, "the caller has caught the error"


@each_by_hand
def test_a_lock_that_is_taken_by_hand_may_outlast_its_transaction(database, alias, observer, kind):
    block = transaction.atomic(alias)  # a decorator uses the same one for each call
    with block:
        release = BY_HAND[kind](observer)
        add(alias)
    with block:
        add(alias)
    with block:
        release()
        add(alias)
        release = BY_HAND[kind](observer)
        release()
        transaction.on_commit(BY_HAND[kind](observer), alias)
        add(alias)
    assert database.balance() == 4


@on_all
def test_a_release_ignores_the_writes_that_can_no_longer_commit(alias):
    lock = lessor.lock("x")
    with transaction.atomic(alias):
        lock.acquire()
        with pytest.raises(IntegrityError), transaction.atomic(alias):  # noqa: PT012
            transaction.atomic(alias)(add)(alias)
            accounts(alias).create(id=1, balance=0)
        lock.release()
        lock.acquire()
        add(alias)
        with transaction.atomic(alias):
            transaction.set_rollback(True, alias)
        with refused():
            lock.release()
        lock.acquire()
        add(alias)
        transaction.set_rollback(True, alias)
        lock.release()


def test_an_outage_does_not_hide_an_early_release(alias, observer, monkeypatch):
    release = acquire(observer.lock("x"))
    with refused(), transaction.atomic(alias), monkeypatch.context() as patched:
        add(alias)
        patched.setattr(observer._connection, "request", Mock(side_effect=lessor.Unavailable("", indefinite=True)))
        release()
    wait_until_free(observer)


@on_all
def test_without_autocommit_a_block_must_commit_its_writes(database, alias, caplog):
    transaction.set_autocommit(False, alias)
    with lessor.lock("x"):
        add(alias)
        transaction.commit(alias)
    with refused(), lessor.lock("x"):
        add(alias)
    with pytest.raises(ZeroDivisionError), lessor.lock("x"):
        raise ZeroDivisionError(add(alias))
    transaction.rollback(alias)
    assert (database.balance(), "cannot release" in caplog.text) == (1, False)


def test_a_lock_around_the_transaction_may_be_entered_again_inside(database, alias, observer):
    lock = observer.reentrant_lock("x")
    with lock, transaction.atomic(alias), lock:
        add(alias)
    assert database.balance() == 1


def test_a_lock_that_outlasts_the_commit_does_not_excuse_an_inner_one(alias):
    call_command("migrate", database=alias, verbosity=0)
    with refused(), lessor.lock("outer"), transaction.atomic(alias), lessor.lock("x"):
        add(alias)
    with refused(), locked_transaction("outer", using=alias), lessor.lock("x"):
        add(alias)
    with refused(), transaction.atomic(alias), lessor.lock("x") as lease, locked_transaction(lease, using=alias):
        add(alias)


def test_only_an_exclusive_lock_on_data_counts(database, alias, observer):
    (group := observer.group("servers")).create()
    with transaction.atomic(alias):
        for lease in (
            lambda: observer.read_lock("x"),
            lambda: observer.semaphore("calls", 2),
            lambda: observer.election("leader").campaign(),
            lambda: observer.party("members").join(),
            lambda: group.join("first"),
        ):
            inside(lease(), lambda: add(alias))
        term = observer.election("leader").campaign()
        add(alias)
        assert term.resign()
        observer.barrier("ready", 1).wait()
    assert database.balance() == 6


def test_a_block_affects_only_the_transactions_that_began_before_it(request, database, alias):
    other = add_django_database(databases.create("sqlite", request))

    def add_in_thread():
        with closing(connections[alias]), transaction.atomic(alias):
            add(alias)

    def stream():
        with lessor.lock("x"):
            yield

    with transaction.atomic(alias), lessor.lock("x"), ThreadPoolExecutor(1) as threads:
        transaction.atomic(other)(add)(other)
        threads.submit(add_in_thread).result()
    block, chunks = transaction.atomic(alias), stream()
    with block:
        next(chunks)
    with block:
        add(alias)
    assert (list(chunks), database.balance()) == ([], 2)


def test_a_transaction_keeps_neither_ended_blocks_nor_a_dropped_lease(alias, observer):
    with transaction.atomic(alias):
        for _ in range(3):
            inside(lessor.lock("x"), lambda: None)
        (blocks,) = connections[alias]._lessor_writes.checks.values()
        assert len(blocks._blocks) == 1
        observer.acquire("x").__enter__()
        gc.collect()
        wait_until_free(observer)
        add(alias)


def test_a_test_case_behaves_as_production_would(alias):
    class Case(TestCase):
        databases = frozenset([alias])

        def runTest(self):  # noqa: N802
            with lessor.lock("x"):
                add(alias)
            with lessor.lock("x"), transaction.atomic(alias):
                add(alias)
            with self.captureOnCommitCallbacks(using=alias) as callbacks, transaction.atomic(alias):
                release = acquire(lessor.lock("x"))
                add(alias)
            with transaction.atomic(alias):
                release()
            with refused(), transaction.atomic(alias), lessor.lock("x"):
                add(alias)
            assert (accounts(alias).get().balance, callbacks) == (3, [])

    result = unittest.TestSuite([Case()]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


@pytest.mark.parametrize("schedule", [{"every": "300d"}, {"min_hold": "1h"}], ids=["every", "min_hold"])
@pytest.mark.parametrize("uses_once", [False, True])
def test_a_refused_job_withdraws_its_marks(database, alias, schedule, uses_once):
    @lessor.singleton("job", **schedule)
    def job():
        (lessor.once(lambda: "event", keep="1h")(add) if uses_once else add)(alias)

    with pytest.raises(lessor.LockMisused), transaction.atomic(alias):
        job()
    assert ([job(), job()], database.balance()) == ([None, lessor.SKIPPED], 1)


def test_a_job_that_is_refused_with_autocommit_off_withdraws_its_marks(database, alias):
    job = lessor.singleton("job", min_hold="1h")(lambda: add(alias))
    transaction.set_autocommit(False, alias)
    with refused():
        job()
    transaction.rollback(alias)
    transaction.set_autocommit(True, alias)
    assert (job(), database.balance()) == (None, 1)


def test_a_lease_is_not_shared_before_its_write_commits(alias, observer):
    lease = observer.acquire("x")
    with transaction.atomic(alias):
        add(alias)
        with refused():
            lease.share()
        assert lessor.default_client().try_acquire(lessor.read("x")) is None
    lease.share()


def test_a_job_that_misuses_a_lock_in_its_own_transaction_has_had_its_run(alias):
    job = lessor.singleton("job", min_hold="1h")(transaction.atomic(alias)(lessor.lock("x")(lambda: add(alias))))
    with refused():
        job()
    assert job() is lessor.SKIPPED


@pytest.mark.slow
def test_a_unique_task_keeps_equal_ones_out_until_its_base_class_commits(database, alias, observer, monkeypatch):
    celery = pytest.importorskip("celery")
    from celery.app.trace import build_tracer

    from lessor.adapters.celery import Unique

    class Atomic(celery.Task):
        def __call__(self, *args, **kwargs):
            with transaction.atomic(alias):
                super().__call__(*args, **kwargs)
                held.extend(lessor.default_client().leases())

    held = []
    monkeypatch.setattr("lessor.client.shared.late_release.WAIT_MS", 600_000)
    with celery.Celery(set_as_current=False) as app:
        task = app.task(add, base=type("Base", (Atomic, Unique), {"unique_until": "end"}), name="add", shared=False)
        build_tracer("add", task, app=app, eager=True, propagate=True)("1", (alias,), {}, {"id": "1"})
    assert (database.balance(), [lease.holder for lease in held]) == (1, ["1"])
    until(lambda: not observer.leases(), "the commit releases the lock")


@pytest.mark.slow
def test_a_tooz_block_refuses_a_write_that_would_commit_after_it(database, alias, node):
    coordination = pytest.importorskip("tooz.coordination")
    url = f"{node.endpoints.replace('tcp', 'lessor')}/django"
    coordinator = coordination.get_coordinator(url, b"a")
    coordinator.start()
    with transaction.atomic(alias), refused(), coordinator.get_lock(b"x"):
        add(alias)
    coordinator.stop()
    assert database.balance() == 0


@pytest.mark.deep
def test_once_does_not_wait_for_djangos_thread_if_there_is_no_database(namespace_url):
    program = """
import asyncio, sys, threading, django.db, lessor.aio
django.conf.settings.configure()
lessor.configure(sys.argv[1])
@lessor.aio.once("event", keep=60, shield=False)
async def work(): return [each.name for each in threading.enumerate() if each.name.startswith("ThreadPoolExecutor")]
print(asyncio.run(work()))
"""
    assert subprocess.check_output([sys.executable, "-c", program, namespace_url], text=True) == "[]\n"


def test_no_task_of_the_manual_retries_a_misuse():
    retried = re.findall(r"\bautoretry_for=\[(?:lessor\.LessorError|Exception)\],\s*(\S*)", manual_text())
    assert issubclass(lessor.LockMisused, lessor.BadRequest)
    assert set(retried) == {"dont_autoretry_for=[lessor.BadRequest],"}
