"""The SQL guard with a PostgreSQL server. Skipped without a server or without psycopg."""

import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from lessor.client.sync.client import Lease
from lessor.fencing import NoTransaction, SqlGate, SqlGuard, StaleToken

from ..support import postgres
from ..support.waiting import until
from .conftest import Overtake

pytestmark = pytest.mark.deep

GUARD = SqlGuard.postgresql()
Open = Callable[..., Any]

WRITE = f"""
import psycopg

def write(lease, host):
    connection = psycopg.connect(host=host, user="{postgres.USER}", dbname="{postgres.DATABASE}")
    with SqlGuard.postgresql().transaction(connection, "job", lease.token) as cursor:
        cursor.execute("INSERT INTO log (token) VALUES (%s)", [lease.token])
    connection.close()
"""
WAITING = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"


@pytest.fixture
def connect(open_postgres: Open) -> Open:
    """A function that opens connections to a database with the guard's table and a log."""
    with open_postgres() as connection:
        connection.execute("CREATE TABLE log (id BIGSERIAL PRIMARY KEY, token BIGINT)")
        GUARD.create_table(connection)
        GUARD.create_table(connection)  # a second call changes nothing
    return open_postgres


def read_log(connect: Open) -> list[int]:
    with connect() as connection:
        return [token for (token,) in connection.execute("SELECT token FROM log ORDER BY id")]


def read_newest(connect: Open) -> int:
    with connect() as connection:
        row = connection.execute("SELECT token FROM lessor_fencing WHERE name = 'job'").fetchone()
        return row[0] if row else 0


def write(connection: Any, token: int) -> None:
    with GUARD.transaction(connection, "job", token) as cursor:
        cursor.execute("INSERT INTO log (token) VALUES (%s)", [token])


def test_a_holder_that_was_paused_cannot_write_to_the_database(
    overtake: Overtake, connect: Open, postgres_host: str
) -> None:
    """P3, P5."""

    def write_as_second(lease: Lease) -> None:
        write(connect(), lease.token)

    outcome = overtake(WRITE, postgres_host, write_as_second=write_as_second)
    assert outcome.refused
    assert read_log(connect) == [outcome.first, outcome.second]


def test_an_older_token_rolls_back_its_whole_transaction(connect: Open) -> None:
    write(connect(), 7)
    connection = connect()
    connection.execute("INSERT INTO log (token) VALUES (6)")
    with pytest.raises(StaleToken) as raised, connection:
        GUARD.admit(connection, "job", 6)
    assert (raised.value.token, raised.value.newest) == (6, 7)
    assert (read_log(connect), read_newest(connect)) == ([7], 7)


def test_an_error_rolls_back_the_token_with_the_writes(connect: Open) -> None:
    with pytest.raises(ZeroDivisionError), GUARD.transaction(connect(), "job", 7) as cursor:
        raise ZeroDivisionError(cursor.execute("INSERT INTO log (token) VALUES (7)"))
    assert (read_log(connect), read_newest(connect)) == ([], 0)


@pytest.mark.parametrize("before", [pytest.param(0, id="a new name"), pytest.param(5, id="a name with a token")])
@pytest.mark.parametrize(("first", "second"), [(7, 8), (8, 7), (7, 7)])
def test_a_second_transaction_waits_for_the_first(connect: Open, before: int, first: int, second: int) -> None:
    """An accepted token locks its row until the commit, even if the row already had this token."""
    if before:
        write(connect(), before)
    write(connect(), first) if first == second else None
    first_connection, second_connection, observer = connect(), connect(), connect(autocommit=True)
    GUARD.admit(first_connection, "job", first)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(write, second_connection, second)
        until(lambda: observer.execute(WAITING).fetchone()[0] == 1, "the second waits for a lock")
        first_connection.execute("INSERT INTO log (token) VALUES (%s)", [first])
        first_connection.commit()
        error = waiting.exception(timeout=60)
    if second < first:
        assert isinstance(error, StaleToken)
        assert (error.token, error.newest) == (second, first)
    else:
        assert error is None
    assert read_newest(connect) == max(first, second)
    assert read_log(connect) == sorted(read_log(connect))


def test_a_rollback_of_the_first_transaction_admits_the_second(connect: Open) -> None:
    first_connection, second_connection, observer = connect(), connect(), connect(autocommit=True)
    GUARD.admit(first_connection, "job", 8)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(write, second_connection, 7)
        until(lambda: observer.execute(WAITING).fetchone()[0] == 1, "the second waits for a lock")
        first_connection.rollback()
        assert waiting.exception(timeout=60) is None
    assert (read_log(connect), read_newest(connect)) == ([7], 7)


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_snapshot_older_than_the_newest_token_is_refused(connect: Open, level: str) -> None:
    """The server itself refuses it, with the error after which clients retry a transaction."""
    from psycopg.errors import SerializationFailure

    slow = connect()
    slow.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
    slow.execute("SELECT count(*) FROM log")
    write(connect(), 8)
    for token in (7, 9):
        with pytest.raises(SerializationFailure), slow.transaction():
            GUARD.admit(slow, "job", token)
    slow.rollback()
    write(slow, 9)
    assert (read_log(connect), read_newest(connect)) == ([8, 9], 9)


def test_a_connection_with_autocommit_needs_an_explicit_transaction(connect: Open) -> None:
    connection = connect(autocommit=True)
    for token in (8, 8, 6):
        with pytest.raises(NoTransaction):
            GUARD.admit(connection, "job", token)
    with connection.transaction():
        GUARD.admit(connection, "job", 7)
    assert read_newest(connect) == 7


def test_any_row_type_and_schema_work(connect: Open) -> None:
    from psycopg.rows import dict_row

    connection = connect(row_factory=dict_row)
    connection.execute("CREATE SCHEMA fences")
    guard = SqlGuard.postgresql(table="fences.tokens")
    guard.create_table(connection)
    guard.admit(connection, "job", 7)
    with pytest.raises(StaleToken):
        guard.admit(connection, "job", 6)


def test_a_client_side_cursor_works(connect: Open) -> None:
    """It inserts parameters on the client side, like psycopg2."""
    from psycopg import ClientCursor

    connection = connect(cursor_factory=ClientCursor)
    GUARD.admit(connection, "job'%s", 7)
    with pytest.raises(StaleToken):
        GUARD.admit(connection, "job'%s", 6)


def test_an_sql_gate_commits_each_check_and_closes_its_connection(connect: Open) -> None:
    gate = SqlGate(GUARD, connect)
    gate.admit("job", 7)
    with pytest.raises(StaleToken):
        gate.admit("job", 6)
    assert read_newest(connect) == 7


def test_many_threads_end_with_the_highest_token(connect: Open, rng: random.Random) -> None:
    """In the log, which has the order of the commits, no token is smaller than an earlier one."""
    tokens = [rng.randint(1, 9_999) for _ in range(400)]
    errors: list[BaseException] = []

    def write_all(connection: Any, batch: list[int]) -> None:
        for token in batch:
            try:
                write(connection, token)
            except StaleToken:
                pass
            except BaseException as error:
                errors.append(error)
                raise

    threads = [threading.Thread(target=write_all, args=(connect(), tokens[start::8])) for start in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    assert read_log(connect) == sorted(read_log(connect))
    assert (read_log(connect)[-1], read_newest(connect)) == (max(tokens), max(tokens))
