"""The SQL guard with SQLite: the check of the token and the protected writes are one transaction."""

import random
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from lessor.client.sync.client import Lease
from lessor.core.errors import BadRequest
from lessor.fencing import NoTransaction, SqlGate, SqlGuard, StaleToken

from .conftest import Overtake
from .sql_drivers import PATTERNS, StyledConnection

GUARD = SqlGuard.sqlite()

WRITE = """
import sqlite3

def write(lease, path):
    connection = sqlite3.connect(path)
    with SqlGuard.sqlite().transaction(connection, "job", lease.token) as cursor:
        cursor.execute("INSERT INTO log (token) VALUES (?)", [lease.token])
    connection.close()
"""
# All work is done before the pause, except the check and the commit.
WRITE_SLOWLY = """
import sqlite3
connections = []

def write(lease, path):
    if not connections:
        connections.append(sqlite3.connect(path))
        connections[0].execute("SELECT count(*) FROM log").fetchone()
    else:
        SqlGuard.sqlite().admit(connections[0], "job", lease.token)
        connections[0].execute("INSERT INTO log (token) VALUES (?)", [lease.token])
        connections[0].commit()
"""
LOG_ALL = """
import sqlite3, sys
from lessor.fencing import SqlGuard, StaleToken

connection = sqlite3.connect(sys.argv[1], timeout=30)
for token in map(int, sys.argv[2:]):
    try:
        with SqlGuard.sqlite().transaction(connection, "job", token) as cursor:
            cursor.execute("INSERT INTO log (token) VALUES (?)", [token])
    except StaleToken:
        pass
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A database with the guard's table and a log. The ids of the log are in the order of the writes."""
    path = tmp_path / "app.sqlite3"
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, token INTEGER)")
        GUARD.create_table(connection)
        GUARD.create_table(connection)  # a second call changes nothing
    return path


@pytest.fixture
def connection(path: Path) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(path)) as connection:
        yield connection


def read_log(path: Path) -> list[int]:
    with closing(sqlite3.connect(path)) as connection:
        return [token for (token,) in connection.execute("SELECT token FROM log ORDER BY id")]


def read_newest(path: Path, name: str = "job") -> int:
    with closing(sqlite3.connect(path)) as connection:
        row = connection.execute("SELECT token FROM lessor_fencing WHERE name = ?", [name]).fetchone()
        return row[0] if row else 0


def log(connection: sqlite3.Connection, token: int) -> None:
    connection.execute("INSERT INTO log (token) VALUES (?)", [token])


@pytest.mark.deep
@pytest.mark.parametrize("write", [pytest.param(WRITE, id="at once"), pytest.param(WRITE_SLOWLY, id="over the pause")])
def test_a_holder_that_was_paused_cannot_write_to_the_database(overtake: Overtake, path: Path, write: str) -> None:
    """P3, P5."""

    def write_as_second(lease: Lease) -> None:
        with closing(sqlite3.connect(path)) as second, GUARD.transaction(second, "job", lease.token) as cursor:
            cursor.execute("INSERT INTO log (token) VALUES (?)", [lease.token])

    outcome = overtake(write, path, write_as_second=write_as_second)
    # The slow writer shows its token only after the pause, so only its error shows that it was refused.
    assert outcome.refused
    assert read_log(path)[-1] == outcome.second
    assert read_log(path).count(outcome.first) <= 1


def test_the_token_and_the_writes_are_committed_together(path: Path, connection: sqlite3.Connection) -> None:
    with GUARD.transaction(connection, "job", 7) as cursor:
        cursor.execute("INSERT INTO log (token) VALUES (7)")
        assert read_newest(path) == 0
    assert (read_newest(path), read_log(path)) == (7, [7])


def test_an_error_rolls_back_the_token_with_the_writes(path: Path, connection: sqlite3.Connection) -> None:
    with pytest.raises(ZeroDivisionError), GUARD.transaction(connection, "job", 7) as cursor:
        raise ZeroDivisionError(cursor.execute("INSERT INTO log (token) VALUES (7)"))
    assert (read_newest(path), read_log(path)) == (0, [])


def test_an_older_token_rolls_back_its_whole_transaction(path: Path, connection: sqlite3.Connection) -> None:
    """That includes the writes before the check."""
    with connection:
        GUARD.admit(connection, "job", 7)
    log(connection, 6)
    with pytest.raises(StaleToken) as raised, connection:
        GUARD.admit(connection, "job", 6)
    assert (raised.value.name, raised.value.token, raised.value.newest) == ("job", 6, 7)
    assert (read_newest(path), read_log(path)) == (7, [])


def test_equal_tokens_and_other_names_are_accepted(path: Path, connection: sqlite3.Connection) -> None:
    for name, token in (("job", 7), ("job", 7), ("other", 2), ("job", 8)):
        with connection:
            GUARD.admit(connection, name, token)
    assert (read_newest(path), read_newest(path, "other")) == (8, 2)


@pytest.mark.parametrize("isolation_level", ["DEFERRED", "IMMEDIATE", None])
def test_no_other_write_comes_between_check_and_commit(path: Path, isolation_level: Any) -> None:
    """That includes connections that otherwise commit each statement separately."""
    with closing(sqlite3.connect(path, isolation_level=isolation_level)) as first:
        GUARD.admit(first, "job", 7)
        with (
            closing(sqlite3.connect(path, timeout=0)) as second,
            pytest.raises(sqlite3.OperationalError, match="locked"),
        ):
            GUARD.admit(second, "job", 8)
        log(first, 7)
        assert read_log(path) == []
        first.commit()
    assert (read_newest(path), read_log(path)) == (7, [7])


def test_the_lock_is_taken_before_anything_is_read(path: Path) -> None:
    """A deferred transaction would read first, and fail if another connection writes before it does."""
    connection = StyledConnection("qmark", sqlite3.connect(path))
    GUARD.admit(connection, "job", 7)
    assert connection.statements[0] == "BEGIN IMMEDIATE"
    connection.close()


def test_a_transaction_with_outdated_reads_is_refused(path: Path) -> None:
    """Its deferred transaction started before the write of a newer holder, so SQLite itself refuses it."""
    with closing(sqlite3.connect(path)) as setup:
        setup.execute("PRAGMA journal_mode = WAL")
    with closing(sqlite3.connect(path)) as slow, closing(sqlite3.connect(path)) as quick:
        slow.execute("BEGIN")
        slow.execute("SELECT * FROM log").fetchall()
        with GUARD.transaction(quick, "job", 8) as cursor:
            cursor.execute("INSERT INTO log (token) VALUES (8)")
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            GUARD.admit(slow, "job", 7)
    assert (read_newest(path), read_log(path)) == (8, [8])


def test_a_connection_with_autocommit_is_refused(connection: sqlite3.Connection) -> None:
    """`sqlite3.connect(autocommit=True)` returns one. Its `commit` does nothing."""
    autocommitting = SimpleNamespace(in_transaction=False, autocommit=True, cursor=connection.cursor)
    with pytest.raises(NoTransaction):
        GUARD.admit(autocommitting, "job", 7)
    assert not connection.in_transaction


@pytest.mark.parametrize("style", sorted(PATTERNS))
def test_each_paramstyle_works(path: Path, style: Any) -> None:
    """The driver accepts no other style, and its rowcount is always -1."""
    guard = SqlGuard.sqlite(style)
    connection = StyledConnection(style, sqlite3.connect(path))
    for token in (7, 7, 8):
        with guard.transaction(connection, "job", token) as cursor:
            cursor.execute("INSERT INTO log (token) VALUES (1)")
    with pytest.raises(StaleToken), guard.transaction(connection, "job", 7):
        pytest.fail("the body was entered")
    connection.close()
    assert (read_newest(path), read_log(path)) == (8, [1, 1, 1])


@pytest.mark.parametrize(
    "row_factory",
    [
        sqlite3.Row,
        lambda cursor, row: dict(zip([column[0] for column in cursor.description], row, strict=True)),
    ],
)
def test_any_row_type_works(connection: sqlite3.Connection, row_factory: Any) -> None:
    connection.row_factory = row_factory
    GUARD.admit(connection, "job", 7)
    with pytest.raises(StaleToken):
        GUARD.admit(connection, "job", 6)


@pytest.mark.parametrize("table", ["a b", "a;b", "", "a.b.c", "1a", "a\n", "ä"])
def test_table_names_that_need_quotes_are_refused(table: str) -> None:
    with pytest.raises(BadRequest):
        SqlGuard.sqlite(table=table)


@pytest.mark.parametrize(("dialect", "style"), [("mysql", "format"), ("sqlite", "dollar")])
def test_unknown_dialects_and_paramstyles_are_refused(dialect: Any, style: Any) -> None:
    with pytest.raises(BadRequest):
        SqlGuard(dialect, style)


@pytest.mark.parametrize(("name", "token"), [("", 1), ("job", 0), ("job", 2**63), ("job", "1")])
def test_invalid_names_and_tokens_start_no_transaction(connection: sqlite3.Connection, name: Any, token: Any) -> None:
    with pytest.raises(BadRequest):
        GUARD.admit(connection, name, token)
    assert not connection.in_transaction


def test_the_table_can_have_another_name_and_schema(path: Path, connection: sqlite3.Connection) -> None:
    guard = SqlGuard.sqlite(table="main.tokens")
    guard.create_table(connection)
    guard.admit(connection, "job", 7)
    assert connection.execute("SELECT * FROM tokens").fetchall() == [("job", 7)]


def test_an_sql_gate_commits_each_check_and_closes_its_connection(path: Path) -> None:
    connections: list[sqlite3.Connection] = []

    def connect() -> sqlite3.Connection:
        connections.append(sqlite3.connect(path))
        return connections[-1]

    gate = SqlGate(GUARD, connect)
    gate.admit("job", 7)
    with pytest.raises(StaleToken):
        gate.admit("job", 6)
    assert read_newest(path) == 7
    for connection in connections:
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            connection.execute("SELECT 1")
    assert len(connections) == 2


def test_many_threads_end_with_the_highest_token(path: Path, rng: random.Random) -> None:
    """In the log, which has the order of the commits, no token is smaller than an earlier one."""
    tokens = [rng.randint(1, 9_999) for _ in range(160)]
    errors: list[BaseException] = []

    def write(batch: list[int]) -> None:
        with closing(sqlite3.connect(path, timeout=30)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            for token in batch:
                try:
                    with GUARD.transaction(connection, "job", token) as cursor:
                        cursor.execute("INSERT INTO log (token) VALUES (?)", [token])
                except StaleToken:
                    pass
                except BaseException as error:
                    errors.append(error)
                    raise

    threads = [threading.Thread(target=write, args=(tokens[start::8],)) for start in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    assert read_log(path) == sorted(read_log(path))
    assert (read_log(path)[-1], read_newest(path)) == (max(tokens), max(tokens))


@pytest.mark.slow
def test_many_processes_end_with_the_highest_token(path: Path, rng: random.Random) -> None:
    tokens = [rng.randint(1, 9_999) for _ in range(120)]
    children = [
        subprocess.Popen([sys.executable, "-c", LOG_ALL, path, *map(str, tokens[start::4])]) for start in range(4)
    ]
    assert [child.wait() for child in children] == [0, 0, 0, 0]
    assert read_log(path) == sorted(read_log(path))
    assert (read_log(path)[-1], read_newest(path)) == (max(tokens), max(tokens))
