"""The PostgreSQL backend refuses unsafe servers, and stops the node after a lost connection or commit (P2).

Tests marked `on_each_store` cover the behavior shared with SQLite. Skipped without a server or without psycopg.
"""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from lessor.core.errors import Corrupt, ForeignDatabase
from lessor.storage import lease_tables
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed, StorageForbidden
from lessor.storage.postgresql_url import PostgresqlUrl

from ..support import postgres
from ..support.waiting import until
from .histories import ALICE, vote
from .stores import postgres_url

pytestmark = pytest.mark.deep

Execute = Callable[..., list[Any]]


@pytest.fixture
def execute(server: str) -> Iterator[Execute]:
    """Execute a statement as an operator."""
    import psycopg

    with psycopg.connect(host=server, user=postgres.USER, dbname=postgres.DATABASE, autocommit=True) as shell:

        def run(statement: str) -> list[Any]:
            cursor = shell.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

        yield run


@pytest.fixture
def url(server: str) -> PostgresqlUrl:
    return postgres_url(server)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


def open_directory(path: Path, url: PostgresqlUrl | None, identity: Identity = ALICE) -> DataDirectory:
    return DataDirectory(path, identity, store=url)


def slots(path: Path, url: PostgresqlUrl) -> list[int]:
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        return [vote.slot for vote in journal.load().votes]


def fill(path: Path, url: PostgresqlUrl, *numbers: int) -> None:
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        for number in numbers:
            journal.commit([vote(number)])


def terminate_sessions(execute: Execute) -> None:
    """End all sessions of nodes, as a restart of the server does."""
    node_sessions = "FROM pg_stat_activity WHERE application_name LIKE 'lessor node%'"
    execute(f"SELECT pg_terminate_backend(pid) {node_sessions}")
    until(lambda: execute(f"SELECT count(*) {node_sessions}") == [(0,)], "the sessions have ended")


# --- what the server must promise ------------------------------------------------------------------------------------


@contextmanager
def setting(execute: Execute, name: str, value: str) -> Iterator[None]:
    """Change a setting of the whole server during the block."""

    def has_value(expected: str) -> bool:
        return execute(f"SHOW {name}") == [(expected,)]

    execute(f"ALTER SYSTEM SET {name} = {value}")
    try:
        execute("SELECT pg_reload_conf()")
        until(lambda: has_value(value), f"{name} is {value}")
        yield
    finally:
        execute(f"ALTER SYSTEM RESET {name}")
        execute("SELECT pg_reload_conf()")
        until(lambda: has_value("on"), f"{name} is on again")


@pytest.mark.parametrize("name", ["fsync", "full_page_writes", "synchronous_commit"])
def test_a_server_that_may_lose_commits_is_refused(execute: Execute, path: Path, url: PostgresqlUrl, name: str) -> None:
    with (
        setting(execute, name, "off"),
        pytest.raises(StorageForbidden, match=rf"the server has {name} = off, .* set {name} = on"),
    ):
        open_directory(path, url)
    open_directory(path, url).close()


def test_commits_stay_synchronous_when_the_setting_changes(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        database: Any = journal._database
        with setting(execute, "synchronous_commit", "off"):
            assert database._session.execute("SHOW synchronous_commit").fetchone() == ("on",)


def test_a_database_that_cannot_hold_every_character_is_refused(execute: Execute, path: Path, server: str) -> None:
    execute("DROP DATABASE IF EXISTS latin")
    execute("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    with pytest.raises(StorageForbidden, match=r"encoding is LATIN1; .*ENCODING 'UTF8'"):
        open_directory(path, postgres_url(server, "latin"))


@pytest.mark.parametrize(
    ("database", "params", "message"),
    [
        ("nowhere", {}, 'database "nowhere" does not exist'),
        ("postgres", {"port": "1"}, "start the server or correct --store"),
        ("postgres", {"options": "-cdefault_transaction_read_only%3Don"}, "session is read-only"),
    ],
)
def test_the_error_for_a_database_that_cannot_be_used_has_a_remedy_and_no_password(
    path: Path, server: str, database: str, params: dict[str, str], message: str
) -> None:
    with pytest.raises(StorageFailed, match=message) as error:
        open_directory(path, postgres_url(server, database, **params))
    assert "--store" in str(error.value)
    assert "unused" not in str(error.value), "this is the password"


# --- one node --------------------------------------------------------------------------------------------------------


def test_a_second_process_waits_for_the_lock_and_is_refused(
    path: Path, url: PostgresqlUrl, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A copy of the data directory has a lock file of its own. Only the server knows that both use one database."""
    from lessor.storage import postgresql

    with open_directory(path, url) as directory, directory.open_journal() as journal:
        monkeypatch.setitem(postgresql._SESSION_SETTINGS, "lock_timeout", "50ms")
        for _ in range(2):
            with pytest.raises(StorageFailed, match=r"in use by server process \d+ \('lessor node 1' from a l"):
                directory.open_journal()
        journal.commit([vote(1)])
    assert slots(path, url) == [1]


def test_a_killed_process_leaves_no_lock_behind(path: Path, url: PostgresqlUrl) -> None:
    """P2: its commits survive."""
    program = """
import sys
from lessor.storage.directory import DataDirectory
from lessor.storage.postgresql_url import PostgresqlUrl
from tests.storage.histories import ALICE, vote
with DataDirectory(sys.argv[1], ALICE, store=PostgresqlUrl.parse(sys.argv[2])) as directory:
    with directory.open_journal() as journal:
        for slot in range(1, 10**9):
            journal.commit([vote(slot)])
            print(slot, flush=True)
"""
    command = [sys.executable, "-c", program, path, url.secret]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[2]) as process:
        assert process.stdout is not None
        while process.stdout.readline() != "20\n":
            assert process.poll() is None
        process.send_signal(signal.SIGKILL)
        acknowledged = max([20, *map(int, process.stdout.read().split())])
    stored = slots(path, url)
    assert stored == list(range(1, len(stored) + 1))
    assert len(stored) - acknowledged in (0, 1)


@pytest.mark.parametrize("identity", [replace(ALICE, node=2), replace(ALICE, cluster="other"), ALICE])
def test_a_database_serves_one_data_directory(
    tmp_path: Path, path: Path, url: PostgresqlUrl, identity: Identity
) -> None:
    """Nothing is deleted for a new directory: the database may have the promises of a running node."""
    fill(path, url, 1, 2)
    with pytest.raises(ForeignDatabase, match=r"another node.*--store"):
        open_directory(tmp_path / "other", url, identity)
    assert slots(path, url) == [1, 2]


def test_the_databases_of_two_nodes_cannot_be_swapped(execute: Execute, tmp_path: Path, server: str) -> None:
    execute("DROP DATABASE IF EXISTS second")
    execute("CREATE DATABASE second")
    first, second = postgres_url(server), postgres_url(server, "second")
    fill(tmp_path / "1", first, 1, 2)
    other = replace(ALICE, node=2)
    open_directory(tmp_path / "2", second, other).close()
    with pytest.raises(
        ForeignDatabase, match=r"belongs to node 2 of .*, but this is node 1 .*; point --store at another"
    ):
        open_directory(tmp_path / "1", second)
    with pytest.raises(
        ForeignDatabase, match=r"belongs to node 1 of .*, but this is node 2 .*; point --store at another"
    ):
        open_directory(tmp_path / "2", first, other)


def test_a_directory_keeps_its_kind_of_store(tmp_path: Path, path: Path, url: PostgresqlUrl) -> None:
    open_directory(path, url).close()
    with pytest.raises(ForeignDatabase, match=r"PostgreSQL.*--store"):
        open_directory(path, None)
    open_directory(tmp_path / "files", None).close()
    with pytest.raises(ForeignDatabase, match=r"already contains a journal"):
        open_directory(tmp_path / "files", url)


@pytest.mark.parametrize("interrupted_step", ["create", "load"])
def test_an_interrupted_initialization_can_be_retried(
    path: Path, url: PostgresqlUrl, monkeypatch: pytest.MonkeyPatch, interrupted_step: str
) -> None:
    def fail(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        if interrupted_step == "create":
            patch.setattr(lease_tables.LeaseTables, "create", fail)
        else:
            patch.setattr(DataDirectory, "_write_roster", fail)
        with pytest.raises(KeyboardInterrupt):
            open_directory(path, url)
    with open_directory(path, url) as directory:
        assert directory.roster == {directory.identity.node: directory.incarnation}
    assert slots(path, url) == []


# --- a lost connection, and lost commits -----------------------------------------------------------------------------


@pytest.mark.parametrize("moment", ["between commits", "during a commit"])
def test_p2_a_lost_connection_stops_the_journal(
    execute: Execute, path: Path, url: PostgresqlUrl, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """The lock may be lost, too, and so the node must not continue on another connection."""
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        journal.commit([vote(1)])
        if moment == "between commits":
            terminate_sessions(execute)
        else:
            begin = journal._database.begin

            def begin_and_lose() -> None:
                begin()
                terminate_sessions(execute)

            monkeypatch.setattr(journal._database, "begin", begin_and_lose)
        for _ in range(2):
            with pytest.raises(StorageFailed, match=r"outcome .* unknown"):
                journal.commit([vote(2)])
    assert slots(path, url) == [1]


def test_a_lost_connection_stops_the_lease_tables(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    with open_directory(path, url) as directory, directory.open_lease_tables() as tables:
        state = tables.load()
        tables.save_partial(state, 5)
        terminate_sessions(execute)
        with pytest.raises(StorageFailed, match=r"the lease state in .* connection was lost"):
            tables.save(state)


@pytest.fixture
def standby(server: str) -> Iterator[str]:
    """The socket directory of an asynchronous standby of the server."""
    programs = postgres.programs()
    assert programs is not None
    with postgres.server(programs, primary=server) as host:
        yield host


@pytest.mark.parametrize("behind", [True, False])
def test_p2_a_standby_that_takes_over_must_have_every_commit(
    execute: Execute, path: Path, server: str, standby: str, *, behind: bool
) -> None:
    """A standby that was behind is the same as a disk that was restored from an older copy."""
    import psycopg

    url = postgres_url(f"{standby},{server}")
    fill(path, url, 1, 2)
    with psycopg.connect(host=standby, user=postgres.USER, dbname=postgres.DATABASE, autocommit=True) as other:

        def query(statement: str) -> Any:
            (value,) = other.execute(statement.encode()).fetchone() or (None,)
            return value

        ((position,),) = execute("SELECT pg_current_wal_insert_lsn()")
        until(lambda: query(f"SELECT pg_last_wal_replay_lsn() >= '{position}'"), "the standby has the commits")
        if behind:
            other.execute("ALTER SYSTEM SET primary_conninfo = ''")
            other.execute("SELECT pg_reload_conf()")
            until(lambda: query("SELECT count(*) FROM pg_stat_wal_receiver") == 0, "the standby is disconnected")
            fill(path, url, 3, 4)
        assert query("SELECT pg_promote()")
    if behind:
        for _ in range(2):
            with pytest.raises(
                ForeignDatabase, match=r"has only 4 of the 6 commits from node 1: .*; otherwise, replace node 1 "
            ):
                open_directory(path, postgres_url(standby))
        assert slots(path, postgres_url(server)) == [1, 2, 3, 4], "the former primary can still be used"
    else:
        fill(path, postgres_url(standby), 3)
        with pytest.raises(ForeignDatabase, match=r"has only 4 of the 5 commits"):
            open_directory(path, postgres_url(server))


def test_an_emptied_database_stops_the_node(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    open_directory(path, url).close()
    execute("DROP SCHEMA lessor_leases CASCADE")
    with pytest.raises(ForeignDatabase, match=r"the lease state in .* is missing: .* replace node 1"):
        open_directory(path, url)


def test_a_damaged_or_missing_commit_count_stops_the_node(path: Path, url: PostgresqlUrl) -> None:
    fill(path, url, 1)
    marks = path / "commits"
    intact = marks.read_bytes()
    marks.write_bytes(intact[:7] + b"\x00" + intact[8:])
    with pytest.raises(Corrupt, match=r"commits is corrupt: .* replace node 1"):
        open_directory(path, url)
    marks.unlink()
    with pytest.raises(ForeignDatabase, match=r"commits is missing"):
        open_directory(path, url)
    marks.write_bytes(intact)
    assert slots(path, url) == [1]


def test_an_unwritable_commit_count_stops_the_node(path: Path, url: PostgresqlUrl) -> None:
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        (path / "commits").rename(path / "away")
        for _ in range(2):
            with pytest.raises(StorageFailed, match=r"cannot use the data directory .*commits: No such file"):
                journal.commit([vote(1)])
        (path / "away").rename(path / "commits")
    assert slots(path, url) == [1], "the commit reached the database"


# --- formats ---------------------------------------------------------------------------------------------------------


def test_a_database_of_a_newer_version_is_refused(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    open_directory(path, url).close()
    execute("INSERT INTO lessor_journal.migrations VALUES ('m002_lives'), ('m003_future')")
    with pytest.raises(ForeignDatabase, match=r"has schema version 4, .* was written by a newer one"):
        open_directory(path, url)


def test_an_operator_can_read_the_tables(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    fill(path, url, 7)
    assert execute("SELECT slot, entry FROM lessor_journal.votes") == [(7, b"entry")]


def test_a_changed_row_stops_the_node(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    fill(path, url, 7)
    execute("UPDATE lessor_journal.votes SET entry = 'other'")
    with pytest.raises(Corrupt, match=r"the journal in .* is corrupt: the vote in slot 7 is invalid"):
        slots(path, url)


def test_a_dropped_table_stops_the_node(execute: Execute, path: Path, url: PostgresqlUrl) -> None:
    fill(path, url, 7)
    execute("DROP TABLE lessor_journal.votes")
    with pytest.raises(Corrupt, match=r"the journal in .* is corrupt: .*votes"):
        slots(path, url)


# --- failures that are not the data's fault --------------------------------------------------------------------------


def test_a_read_only_server_may_recover(execute: Execute, path: Path, server: str, url: PostgresqlUrl) -> None:
    with open_directory(path, url) as directory, directory.open_journal() as journal:
        database: Any = journal._database
        database._session.execute("SET default_transaction_read_only = on")
        with pytest.raises(StorageFailed, match="restart the node once it accepts writes") as while_running:
            journal.commit([vote(1)])
    execute("UPDATE lessor_journal.commits SET count = 0")  # like a standby that has not replayed everything yet
    standby = postgres_url(server, options="-cdefault_transaction_read_only%3Don", target_session_attrs="any")
    with pytest.raises(StorageFailed, match="the server is read-only") as at_startup:
        open_directory(path, standby)
    assert while_running.type is at_startup.type is StorageFailed


@pytest.mark.parametrize(
    ("sqlstate", "remedy"),
    [("26000", "pooler"), ("42P05", "pooler"), ("XX000", "restarted"), ("53200", "restarted"), ("", "restarted")],
)
def test_corruption_needs_evidence(path: Path, url: PostgresqlUrl, sqlstate: str, remedy: str) -> None:
    import psycopg

    with open_directory(path, url) as directory, directory.open_journal() as journal:
        failure = psycopg.errors.lookup(sqlstate) if sqlstate else psycopg.OperationalError
        error = journal._database.translate_error(failure("failed"), "read", reading=True)
    assert type(error) is StorageFailed
    assert remedy in str(error)


@pytest.mark.skipif(not postgres.POOLER, reason="PgBouncer is not installed")
def test_a_pooler_is_refused_if_it_shares_sessions(path: Path, server: str) -> None:
    with postgres.pooler(server, "transaction") as host, pytest.raises(StorageForbidden, match="a connection pooler"):
        open_directory(path, postgres_url(host))
    with postgres.pooler(server, "session") as host:
        fill(path, postgres_url(host), 1)
        assert slots(path, postgres_url(host)) == [1]
