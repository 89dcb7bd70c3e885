"""What is particular to MariaDB and MySQL: InnoDB's row locks, replication, and processes of the previous release."""

import importlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pytest
import sqlalchemy
from sqlalchemy import orm

import lessor
from lessor.adapters.fences import make_guard
from lessor.adapters.sqlalchemy import lock_transaction
from lessor.core import limits
from lessor.fencing import GuardBusy, SqlGuard, StaleSnapshot, StaleToken, connections
from lessor.fencing.galera import detect
from lessor.fencing.paths import Fence

from ..support import databases, galera
from ..support.releases import LAST_RELEASE, import_release
from ..support.waiting import until
from .stacks import add_django_database, make_engine, open_stack

pytestmark = pytest.mark.deep

COMMITTED, REPEATABLE = "READ COMMITTED", "REPEATABLE READ"


@pytest.fixture(params=["mariadb", "mysql"])
def database(request, observer):
    database = databases.create(request.param, request)
    with closing(database.connect()) as connection:
        SqlGuard.mariadb().create_table(connection)
    return database


@pytest.fixture
def pool():
    with ThreadPoolExecutor(3) as executor:
        yield executor


@contextmanager
def connect(database, isolation):
    with closing(database.connect()) as connection:
        connection.query(f"SET SESSION TRANSACTION ISOLATION LEVEL {isolation}")
        yield connection


def fence(path, token, *, is_held=False):
    return Fence("shop", path, token, lambda: is_held)


def commit(database, path, token, guard=None, *, is_held=False):
    with closing(database.connect()) as connection:
        (guard or make_guard("mysql", "format")).lock(connection, fence(path, token, is_held=is_held), None)
        connection.commit()


def prune(database, guard=None):
    with closing(database.connect()) as connection:
        return (guard or SqlGuard.mariadb()).prune(connection, keep=0)


def wait_for_lock_waits(database, count):
    query = "SELECT count(*) FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
    until(lambda: database.run(query) == [(count,)], f"{count} transactions wait", interval=0.15)  # it is cached


# --- pruning ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", [("new",), ("order", 7), ("order",)], ids=["new name", "new child", "parent"])
def test_read_committed_does_not_hold_up_pruning(database, monkeypatch, path):
    monkeypatch.setattr(limits, "FENCE_FLOOR_WAIT_S", 1)
    commit(database, ("old",), 1)
    commit(database, ("order", "1"), 2)
    with connect(database, COMMITTED) as holder, closing(database.connect()) as pruner:
        make_guard("mysql", "format").lock(holder, fence(tuple(map(str, path)), 3), None)
        assert SqlGuard.mariadb().prune(pruner, keep=1) == 1


def test_pruning_outlasts_repeatable_read_and_fails_no_transaction(database, pool, monkeypatch):
    monkeypatch.setattr(limits, "FENCE_FLOOR_WAIT_S", 60)
    commit(database, ("old",), 1)
    with connect(database, REPEATABLE) as holder:
        make_guard("mysql", "format").lock(holder, fence(("new",), 2), None)
        pruned = pool.submit(prune, database)
        wait_for_lock_waits(database, 1)
        later = pool.submit(commit, database, ("newer",), 3)
        wait_for_lock_waits(database, 2)
        holder.commit()
    assert pruned.result() == 1
    later.result()


def test_a_row_that_changes_after_it_was_listed_is_kept(database, monkeypatch):
    """Deleting it would leave the floor as it is, so a snapshot that lacks this commit would look current."""
    commit(database, ("a",), 1)
    commit(database, ("b",), 5)
    guard, prune_rows = SqlGuard.mariadb(), SqlGuard._prune_rows

    def prune_late(*arguments):
        commit(database, ("a",), 2)
        prune_rows(*arguments)
        raise InterruptedError

    monkeypatch.setattr(SqlGuard, "_prune_rows", prune_late)
    with pytest.raises(InterruptedError):
        prune(database, guard)
    assert database.run("SELECT name, token FROM lessor_fencing") == [(b"", 5), (b"shop/a", 2)]


@pytest.mark.parametrize("newer", [0, 1], ids=["idle", "busy"])
def test_pruning_a_row_below_the_floor_does_not_hide_its_commit(database, newer):
    commit(database, ("a",), 1)
    database.run("UPDATE lessor_fencing SET token = 5 WHERE name = ''")  # as an interrupted run leaves it
    with connect(database, REPEATABLE) as early, closing(database.connect()) as pruner:
        connections.query(early, "SELECT * FROM account")
        commit(database, ("a",), 2, is_held=True)
        if newer:
            commit(database, ("b",), 6)
        pruned = SqlGuard.mariadb().prune(pruner, keep=newer)
        with pytest.raises(StaleSnapshot):
            make_guard("mysql", "format").lock(early, fence(("a",), 7), None)
    assert pruned == newer
    commit(database, ("c",), 5 + newer)  # the floor never gets ahead of the cluster


@pytest.mark.parametrize("token", [1, 3], ids=["former holder", "successor"])
def test_pruning_a_marker_does_not_hide_the_commit_of_a_child(database, token):
    commit(database, ("a",), 1)
    with connect(database, REPEATABLE) as early:
        connections.query(early, "SELECT * FROM account")
        commit(database, ("a", "1"), 2)
        prune(database)
        with pytest.raises(StaleSnapshot):
            make_guard("mysql", "format").lock(early, fence(("a",), token), None)


def test_pruning_counts_a_parent_that_goes_with_its_marker(database):
    commit(database, ("a",), 1)
    commit(database, ("a", "1"), 2)
    assert prune(database) == 2
    # Locking the parent to delete its marker leaves a row without a token, for the next run.
    assert database.run("SELECT name, token FROM lessor_fencing WHERE name <> ''") == [(b"shop/a", 0)]
    prune(database)
    assert database.run("SELECT name FROM lessor_fencing") == [(b"",)]


@pytest.mark.parametrize("paramstyle", ["format", "pyformat"])
def test_a_table_in_another_schema_is_pruned(database, paramstyle):
    commit(database, ("a", "1"), 1)
    assert prune(database._replace(name=None), SqlGuard.mariadb(paramstyle, f"{database.name}.lessor_fencing")) == 1


@pytest.mark.parametrize("isolation", [COMMITTED, REPEATABLE])
def test_a_missing_floor_is_added(database, isolation):
    database.run("DELETE FROM lessor_fencing")
    with connect(database, isolation) as connection:
        make_guard("mysql", "format").lock(connection, fence(("a",), 1), None)
        connection.commit()
    assert database.run("SELECT token FROM lessor_fencing WHERE name = ''") == [(0,)]


# --- siblings --------------------------------------------------------------------------------------------------------


def deposit_in_django(database, isolation, name):
    from django.db import connections

    from lessor.adapters.django import locked_transaction

    with closing(connections[database.name]), locked_transaction(name, using=database.name):
        connections[database.name].cursor().execute("UPDATE account SET balance = balance + 1")


def deposit_with(stack):
    def deposit(database, isolation, name):
        with closing(open_stack(stack, database, isolation)) as transaction:
            transaction.lock(name)
            transaction._run(lambda target: target.execute(sqlalchemy.text("UPDATE account SET balance = balance + 1")))
            transaction.commit()

    return deposit


@contextmanager
def rolled_back_parent(database, observer, waiters):
    """Create the rows of "tenant", and roll them back once others are waiting for them."""
    with closing(database.connect()) as first:
        make_guard("mysql", "format").lock(first, Fence(observer.namespace, ("tenant", "0"), 1, bool), None)
        yield
        wait_for_lock_waits(database, waiters)
        first.rollback()


@pytest.mark.parametrize("isolation", [COMMITTED, REPEATABLE])
@pytest.mark.parametrize("stack", ["django", "session+pymysql", "session+aiomysql"])
def test_a_rollback_does_not_fail_the_siblings_of_a_new_parent(database, observer, pool, stack, isolation):
    add_django_database(database, isolation)
    deposit = deposit_in_django if stack == "django" else deposit_with(stack)
    with rolled_back_parent(database, observer, 3):
        deposits = [pool.submit(deposit, database, isolation, ("tenant", number)) for number in (1, 2, 3)]
    for future in deposits:
        future.result()
    assert database.balance() == 3


@pytest.mark.parametrize("earlier", ["statement", "begin", "after_begin", "cursor", "django"])
def test_earlier_writes_are_never_lost_to_a_silent_retry(database, observer, pool, earlier):
    database.run("CREATE TABLE log (id INTEGER PRIMARY KEY)")
    add_django_database(database)

    def write_in_django(number):
        from django.db import connections, transaction

        from lessor.adapters.django import locked_transaction

        with closing(connections[database.name]) as connection, transaction.atomic(database.name):
            connection.cursor().execute(f"INSERT INTO log VALUES ({number})")
            with locked_transaction(("tenant", number), using=database.name):
                pass

    def write_with_cursor(number):
        with make_engine(database, "pymysql").connect() as connection:
            connection.connection.cursor().execute(f"INSERT INTO log VALUES ({number})")  # unknown to SQLAlchemy
            lock_transaction(connection, ("tenant", number))
            connection.commit()

    def write(number):
        insert, engine = sqlalchemy.text(f"INSERT INTO log VALUES ({number})"), make_engine(database, "pymysql")
        with orm.Session(engine) as session, session.begin():
            if earlier == "statement":
                session.execute(insert)
            else:
                target = engine if earlier == "begin" else session
                sqlalchemy.event.listen(target, earlier, lambda *arguments: arguments[-1].execute(insert))
            lock_transaction(session, ("tenant", number))

    writer = {"django": write_in_django, "cursor": write_with_cursor}.get(earlier, write)
    with rolled_back_parent(database, observer, 2):
        writes = {number: pool.submit(writer, number) for number in (1, 2)}
    assert {type(future.exception()) for future in writes.values()} <= {GuardBusy, type(None)}
    assert database.run("SELECT id FROM log") == [(number,) for number in writes if not writes[number].exception()]


# --- the previous release --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("old_one", ["holder", "successor", "pruner"])
@pytest.mark.parametrize(("path", "other"), [(("a",), ("a",)), (("a",), ("a", "1")), (("a", "1"), ("a",))])
def test_old_and_new_processes_fence_each_other(database, tmp_path, old_one, path, other):
    old = importlib.import_module(f"{import_release(LAST_RELEASE, tmp_path)}.adapters.fences")
    makers = dict.fromkeys(("holder", "successor", "pruner"), make_guard) | {old_one: old.make_guard}
    holder, successor, pruner = (make("mysql", "format") for make in makers.values())
    stale_errors = (StaleToken, old.StaleToken)
    with connect(database, REPEATABLE) as early:
        connections.query(early, "SELECT * FROM account")
        commit(database, other, 5, successor)
        for _ in range(3):
            with pytest.raises(stale_errors):
                commit(database, path, 4, holder)
            prune(database, pruner)
        with pytest.raises(Exception, match=str(StaleSnapshot("")).partition("''")[0]):
            holder.lock(early, fence(path, 6), None)


# --- replication -----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def galera_nodes():
    with galera.cluster() as sockets:
        yield sockets


@pytest.fixture
def nodes(galera_nodes):
    """The same database on two nodes of a cluster."""
    first, second = (databases.Database("mariadb", socket, "shop") for socket in galera_nodes)
    first._replace(name="mysql").run("DROP DATABASE IF EXISTS shop", "CREATE DATABASE shop")
    with closing(first.connect()) as connection:
        SqlGuard.mariadb().create_table(connection)
    commit(first, ("show", "1", "seat"), 1)
    second._replace(name="mysql").run("SET wsrep_sync_wait = 1", "SELECT * FROM shop.lessor_fencing")
    return first, second


def commit_together(nodes, paths, isolation):
    """Lock a path on each node, as two holders do if the first is paused. Return how many of them commit."""
    import pymysql

    guard, committed = make_guard("mysql", "format"), 0
    with ExitStack() as stack:
        sessions = [stack.enter_context(connect(node, isolation)) for node in nodes]
        fences = [fence(path, token, is_held=True) for token, path in enumerate(paths, 2)]
        for session, one in zip(sessions, fences, strict=True):
            guard.lock(session, one, None)
            guard.prepare_commit(session, [one])
        for session in sessions:
            try:
                session.commit()
                committed += 1
            except pymysql.OperationalError as error:
                assert error.args[0] == 1213  # noqa: PT017
    return committed


@pytest.mark.parametrize("isolation", [COMMITTED, REPEATABLE])
@pytest.mark.parametrize("parent", [("show",), ("show", "1")])
@pytest.mark.parametrize("child", [("show", "1", "seat"), ("show", "1", "new")])
def test_a_parent_and_its_child_never_both_commit_on_galera(nodes, parent, child, isolation):
    assert commit_together(nodes, (child, parent), isolation) == 1


def test_a_parent_and_its_first_child_never_both_commit_on_galera(nodes):
    assert commit_together(nodes, (("show", "1", "seat", "first"), ("show", "1", "seat")), COMMITTED) == 1


def test_pruning_does_not_let_a_child_commit_on_a_lagging_galera_node(nodes):
    import pymysql

    guard, child = make_guard("mysql", "format"), fence(("show", "1", "new"), 2)
    with connect(nodes[1], COMMITTED) as paused:
        nodes[0].run("CREATE TABLE ballast (id INTEGER PRIMARY KEY)")
        guard.lock(paused, child, None)
        guard.prepare_commit(paused, [child])
        nodes[0].run("INSERT INTO ballast SELECT seq FROM seq_1_to_200000")  # keeps the other node busy
        prune(nodes[0])
        commit(nodes[0], ("show", "1"), 3)
        with pytest.raises(pymysql.OperationalError, match="1213"):
            paused.commit()


def test_galera_is_detected_if_the_driver_returns_bytes(nodes):
    with closing(nodes[0].connect()) as connection:
        connection.use_unicode = False
        assert detect(connection)


def test_django_databases_without_a_host_do_not_share_a_guard():
    """Their servers may be named in OPTIONS, and only one of them may be a Galera node."""
    from lessor.adapters.django.connection import guard_for

    first, second = (
        guard_for(SimpleNamespace(vendor="mysql", alias=alias, settings_dict={"HOST": "", "PORT": ""}))
        for alias in ("first", "second")
    )
    assert first is not second


@pytest.mark.parametrize("writers", [1, 2])
def test_siblings_commit_together_on_galera(nodes, writers):
    used = nodes if writers == 2 else nodes[:1] * 2
    assert commit_together(used, (("show", "2"), ("show", "3")), COMMITTED) == 2


def test_a_locked_transaction_writes_its_conflict_rows_on_galera(nodes, observer):
    with closing(open_stack("session+pymysql", nodes[0])) as transaction:
        for name, count in ((("show", 1), 1), ("show", 64)):
            transaction.lock(name)
            transaction.commit()
            assert nodes[0].run("SELECT count(*) FROM lessor_fencing WHERE name > X'f4'") == [(count,)]
    for _ in range(4):
        prune(nodes[0])
    assert nodes[0].run("SELECT count(*) FROM lessor_fencing") == [(1,)]


def test_several_primaries_of_group_replication_are_refused(database, monkeypatch):
    from django.core import checks

    from lessor.adapters.django import connection

    query = connections.query

    def with_group(session, statement, *arguments):
        rows = query(session, statement, *arguments)
        return [*rows, ("group_replication_single_primary_mode", "OFF")] if statement.startswith("SHOW") else rows

    monkeypatch.setattr(connections, "query", with_group)
    alias = add_django_database(database)
    connection._find_guard.cache_clear()
    assert "lessor.E002" in [message.id for message in checks.run_checks(databases=[alias])]
    for stack in ("django", "session+pymysql"):
        with closing(open_stack(stack, database)) as transaction, pytest.raises(lessor.BadRequest, match="primaries"):
            transaction.lock("x")
