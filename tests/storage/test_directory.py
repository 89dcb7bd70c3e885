"""The data directory belongs to one process, one node and one incarnation. Errors name the file and the remedy."""

import errno
import os
import random
import re
import shutil
import sqlite3
import stat
import threading
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from lessor.core.errors import Corrupt, ForeignDatabase
from lessor.core.members.bootstrap import continued_state
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import INT_MAX
from lessor.storage.database import Schema
from lessor.storage.directory import SCHEMA as NODE
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed, StorageForbidden, translate_os_error
from lessor.storage.journal import SCHEMA as JOURNAL
from lessor.storage.journal import Journal
from lessor.storage.lease_schema import SCHEMA as LEASES
from lessor.storage.migrations import expected_layout
from lessor.storage.new_cluster import create_directories

from ..support.tiers import mostly_slow
from .histories import ALICE, LeaseHistory, vote
from .processes import DIE_DURING_INIT, HOLD, finish, run
from .stores import MemoryStore, postgres_url

SCHEMAS = {schema.kind: schema for schema in (NODE, JOURNAL, LEASES)}
DATABASES = tuple(f"{kind}.db" for kind in SCHEMAS)


def continuing(tokens_above: int) -> Callable[[int], StateMachine]:
    return lambda _: continued_state(tokens_above)


def remove(path: Path) -> None:
    for suffix in ("", "-wal", "-shm"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def execute_sql(path: Path, statement: str) -> list[tuple[object, ...]]:
    """Run a statement, and return its rows."""
    shell = sqlite3.connect(path)
    with shell:
        rows = shell.execute(statement).fetchall()
    shell.close()
    return rows


def create_directory(path: Path, identity: Identity = ALICE) -> Path:
    DataDirectory(path, identity).close()
    return path


# --- initialization --------------------------------------------------------------------------------------------------


def test_a_directory_is_created_once_and_keeps_its_incarnation(tmp_path: Path) -> None:
    path = tmp_path / "some" / "new" / "place"
    with DataDirectory(path, ALICE) as directory:
        incarnation = directory.incarnation
        assert 0 < incarnation <= INT_MAX
    with DataDirectory(str(path), ALICE) as directory:
        assert directory.incarnation == incarnation
    with DataDirectory(tmp_path / "other", ALICE) as directory:
        assert directory.incarnation != incarnation


def test_only_its_user_can_read_the_directory_of_a_node(directory: DataDirectory) -> None:
    """It contains session keys, and whoever has the key of a session can use it."""
    assert stat.S_IMODE(directory.path.stat().st_mode) == 0o700


@pytest.mark.deep
def test_a_first_opening_killed_at_any_line_can_be_repeated(tmp_path: Path, seed: int) -> None:
    """The node has promised nothing before initialization completes, so it does not have to be replaced."""
    process = run(DIE_DURING_INIT, tmp_path, 37, seed)
    out, err = finish(process)
    outcomes = [line.split() for line in out.splitlines()]
    assert len(outcomes) > 10, err
    assert outcomes[-1][1] == "0", err
    reinitialized = 0
    for lines, _ in outcomes:
        with (
            mock.patch.object(Journal, "create", wraps=Journal.create) as create,
            DataDirectory(tmp_path / lines, ALICE) as directory,
        ):
            reinitialized += create.called
            with directory.open_journal() as journal, directory.open_lease_tables() as tables:
                journal.commit([vote(1)])
                assert len(journal.load().votes) == 1
                assert tables.load().applied_upto == 0
    assert 10 < reinitialized < len(outcomes)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "memory", pytest.param("postgresql", marks=pytest.mark.deep)])
@pytest.mark.parametrize("step", ["lease_tables.LeaseTables.replace", "directory.DataDirectory._write_roster"])
def test_an_interrupted_first_opening_does_not_lose_the_first_token(
    tmp_path: Path, step: str, backend: str, request: pytest.FixtureRequest
) -> None:  # P5
    store = {"sqlite": None, "memory": MemoryStore().open}.get(backend)
    spec = postgres_url(request.getfixturevalue("server")) if backend == "postgresql" else store
    with mock.patch(f"lessor.storage.{step}", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        DataDirectory(tmp_path, ALICE, store=spec, first_state=continuing(400))
    for tokens_above in (500, 600):
        with (
            DataDirectory(tmp_path, ALICE, store=spec, first_state=continuing(tokens_above)) as directory,
            directory.open_lease_tables() as tables,
        ):
            assert tables.load().header.last_token == 500


@pytest.mark.slow
@pytest.mark.parametrize("joins", [False, True])
def test_only_the_new_directory_of_a_founder_gets_a_first_token(tmp_path: Path, *, joins: bool) -> None:  # P1
    """An existing one may have a journal that it has not applied yet, and would derive other tokens from it."""
    if not joins:
        DataDirectory(tmp_path, ALICE).close()
    with (
        DataDirectory(tmp_path, ALICE, joins=joins, first_state=continuing(500)) as opened,
        opened.open_lease_tables() as tables,
    ):
        assert tables.load().applied_upto == 0


def test_the_error_for_a_directory_that_cannot_be_created_has_a_remedy(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageFailed, match=r"cannot use the data directory .*/data: Not a directory; .*--data"):
        DataDirectory(tmp_path / "file" / "data", ALICE)
    with pytest.raises(StorageFailed, match=r"cannot use the data directory .*file: Not a directory; .*--data"):
        DataDirectory(tmp_path / "file", ALICE)


def test_missing_permissions_need_an_operator_but_a_full_disk_does_not(tmp_path: Path) -> None:
    """The exit code tells a supervisor whether to restart the node."""
    for number in (errno.EACCES, errno.EPERM):
        assert isinstance(translate_os_error(OSError(number, os.strerror(number)), tmp_path), StorageForbidden)
    for number in (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EMFILE, errno.EROFS):
        assert type(translate_os_error(OSError(number, os.strerror(number)), tmp_path)) is StorageFailed


# --- one process -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_error_for_a_second_process_names_the_one_that_uses_the_directory(tmp_path: Path) -> None:
    process = run(HOLD, tmp_path / "data")
    assert process.stdout is not None
    assert process.stdout.readline() == "open\n"
    with pytest.raises(
        ForeignDatabase, match=f"data is in use by process {process.pid}; is a node or a backup already running"
    ):
        DataDirectory(tmp_path / "data", ALICE)
    finish(process)
    DataDirectory(tmp_path / "data", ALICE).close()


def test_a_second_open_in_the_same_process_is_refused(directory: DataDirectory) -> None:
    for _ in range(2):  # a refused open must not release the lock
        with pytest.raises(ForeignDatabase, match="in use by process"):
            DataDirectory(directory.path, ALICE)


@pytest.mark.slow
def test_a_killed_process_leaves_no_lock_behind(tmp_path: Path) -> None:
    process = run(HOLD, tmp_path / "data")
    assert process.stdout is not None
    process.stdout.readline()
    process.kill()
    finish(process)
    DataDirectory(tmp_path / "data", ALICE).close()


def test_close_is_idempotent(tmp_path: Path) -> None:
    directory = DataDirectory(tmp_path / "data", ALICE)
    directory.close()
    with DataDirectory(tmp_path / "data", ALICE):
        directory.close()  # must not close the lock of the second one
        with pytest.raises(ForeignDatabase, match="in use"):
            DataDirectory(tmp_path / "data", ALICE)


# --- one node, one cluster -------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("identity", "message"),
    [
        (
            Identity("lessor", 2, (1, 2, 3)),
            "belongs to node 1 of cluster 'lessor', but this is node 2 of cluster 'lessor'",
        ),
        (
            Identity("other", 1, (1, 2, 3)),
            "belongs to node 1 of cluster 'lessor', but this is node 1 of cluster 'other'",
        ),
        (Identity("lessor", 1, (1, 2)), "belongs to a cluster of nodes 1, 2, 3, but the configured nodes are 1, 2"),
        (
            Identity("lessor", 1, (1, 2, 3, 4)),
            "belongs to a cluster of nodes 1, 2, 3, but the configured nodes are 1, 2, 3, 4",
        ),
    ],
)
def test_a_directory_with_another_identity_is_refused(tmp_path: Path, identity: Identity, message: str) -> None:
    path = create_directory(tmp_path / "data")
    with pytest.raises(ForeignDatabase, match=rf"node\.db {message};.* point --data at another directory"):
        DataDirectory(path, identity)
    with DataDirectory(path, ALICE) as directory:  # the refusal changed nothing
        assert directory.identity == ALICE


def test_the_order_of_the_members_does_not_matter(tmp_path: Path) -> None:
    path = create_directory(tmp_path / "data")
    create_directory(path, Identity("lessor", 1, (3, 1, 2)))


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_a_file_of_another_node_in_this_directory_is_refused(tmp_path: Path, name: str) -> None:
    mine, other = create_directory(tmp_path / "1"), create_directory(tmp_path / "2", Identity("lessor", 2, (1, 2, 3)))
    shutil.copy(other / name, mine / name)
    with pytest.raises(ForeignDatabase, match=rf"{name} belongs to node 2 of cluster 'lessor', but this is node 1"):
        DataDirectory(mine, ALICE)


# --- lost and foreign files ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", DATABASES)
def test_a_node_that_lost_a_file_does_not_start(tmp_path: Path, name: str) -> None:
    """It could break its promises (docs/internals/protocol.md, "Identity"). A second attempt must fail, too."""
    path = create_directory(tmp_path / "data")
    remove(path / name)
    for _ in range(2):
        with pytest.raises(
            ForeignDatabase,
            match=rf"{name} is missing: .*must not rejoin as node 1; replace node 1",
        ):
            DataDirectory(path, ALICE)


@pytest.mark.slow
def test_a_node_that_lost_all_but_one_file_does_not_start(tmp_path: Path) -> None:
    for survivor in DATABASES:
        path = create_directory(tmp_path / survivor)
        for name in DATABASES:
            if name != survivor:
                remove(path / name)
        with pytest.raises(ForeignDatabase, match="must not rejoin as node 1"):
            DataDirectory(path, ALICE)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_a_file_from_another_directory_of_the_same_node_is_refused(tmp_path: Path, name: str) -> None:
    """This happens when a journal was recreated, or restored from an older copy of the directory."""
    path, former = create_directory(tmp_path / "data"), create_directory(tmp_path / "former")
    shutil.copy(former / name, path / name)
    with pytest.raises(ForeignDatabase, match=r"\.db belongs to another data directory.*replace node 1"):
        DataDirectory(path, ALICE)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_an_emptied_file_stops_the_node(tmp_path: Path, name: str) -> None:
    path = create_directory(tmp_path / "data")
    (path / name).write_bytes(b"")
    with pytest.raises((Corrupt, ForeignDatabase), match=rf"{name} is .*replace node 1"):
        DataDirectory(path, ALICE)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_files_that_are_not_lessor_databases_stop_the_node(tmp_path: Path, name: str) -> None:
    for number, content in enumerate((b"hello", b"hello" * 1_000, bytes(8_192))):
        path = create_directory(tmp_path / str(number))
        (path / name).write_bytes(content)
        with pytest.raises(Corrupt, match=rf"{name} is corrupt: .*replace node 1"):
            DataDirectory(path, ALICE)


def test_a_database_of_the_wrong_kind_stops_the_node(tmp_path: Path) -> None:
    path = create_directory(tmp_path / "data")
    shutil.copy(path / "leases.db", path / "journal.db")
    with pytest.raises(Corrupt, match=r"journal\.db is corrupt"):
        DataDirectory(path, ALICE)


# --- versions --------------------------------------------------------------------------------------------------------


ADD_MIGRATION = (
    "INSERT INTO _sqlite_migrations (migration_set, name, applied_at) VALUES ('lessor.{}', '{}', 'by a test')"
)


@pytest.mark.slow
@pytest.mark.parametrize("schema", SCHEMAS.values(), ids=SCHEMAS)
def test_a_file_of_a_newer_version_is_refused_and_stays_unchanged(tmp_path: Path, schema: Schema) -> None:
    path = create_directory(tmp_path / "data")
    file = path / f"{schema.kind}.db"
    known, _ = expected_layout(schema)
    applied = {name for (name,) in execute_sql(file, "SELECT name FROM _sqlite_migrations")}
    for name in (*(known - applied), "m009_more"):
        execute_sql(file, ADD_MIGRATION.format(schema.kind, name))
    versions = f"has schema version {len(known) + 1}, but this release of lessor supports only {len(known)}"
    with pytest.raises(ForeignDatabase, match=rf"{file.name} {versions}: it was written by a newer one"):
        DataDirectory(path, ALICE)
    execute_sql(file, "DELETE FROM _sqlite_migrations WHERE applied_at = 'by a test'")
    create_directory(path)


@pytest.mark.parametrize("schema", mostly_slow(SCHEMAS.values()), ids=SCHEMAS)
@pytest.mark.parametrize("name", mostly_slow(["'m000_mett'", "'m900_meta'", "'m00:_meta'", "'z'", "x'6d'", "7"]))
def test_a_damaged_migration_name_is_not_mistaken_for_a_newer_version(
    tmp_path: Path, schema: Schema, name: str
) -> None:
    path = create_directory(tmp_path / "data")
    execute_sql(path / f"{schema.kind}.db", f"UPDATE _sqlite_migrations SET name = {name} WHERE name = 'm000_meta'")
    with pytest.raises(Corrupt, match=rf"{schema.kind}\.db is corrupt: its list of migrations is invalid"):
        DataDirectory(path, ALICE)


@pytest.mark.slow
@pytest.mark.parametrize("name", DATABASES)
def test_unknown_tables_are_refused(tmp_path: Path, name: str) -> None:
    """A trigger could change data without the node's knowledge."""
    path = create_directory(tmp_path / "data")
    execute_sql(path / name, "CREATE TRIGGER helpful AFTER INSERT ON meta BEGIN DELETE FROM meta; END")
    with pytest.raises(
        Corrupt, match=rf"{name} has tables that lessor did not create: trigger helpful.* by hand, drop them"
    ):
        DataDirectory(path, ALICE)
    execute_sql(path / name, "DROP TRIGGER helpful")
    execute_sql(path / name, "ALTER TABLE meta RENAME COLUMN cluster TO claster")
    with pytest.raises(Corrupt, match=rf"{name} is corrupt: its tables do not match the schema"):
        DataDirectory(path, ALICE)


# --- the roster ------------------------------------------------------------------------------------------------------


def test_a_peer_keeps_its_first_recorded_incarnation(tmp_path: Path) -> None:
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        assert directory.roster == {1: directory.incarnation}
        directory.record(2, 77)
        directory.record(2, 78)
        assert directory.roster[2] == 77
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        directory.record(2, 78)
        directory.record(3, INT_MAX)
        assert directory.roster == {1: directory.incarnation, 2: 77, 3: INT_MAX}


def test_the_incarnation_of_a_new_peer_is_durable_before_it_is_accepted(directory: DataDirectory) -> None:
    """P2."""
    statements: list[str] = []
    directory._database.connection.set_trace_callback(statements.append)
    directory.record(2, 5)
    keywords = [re.split(r"\W", statement)[0] for statement in statements]
    assert keywords == ["BEGIN", "INSERT", "SELECT", "INSERT", "COMMIT"]
    assert directory._database.connection.execute("PRAGMA synchronous").fetchone() == (2,)
    statements.clear()
    directory.record(2, 5)
    assert statements == []


def test_threads_that_check_a_new_peer_at_the_same_time_agree_on_its_incarnation(
    directory: DataDirectory, rng: random.Random
) -> None:
    incarnations = rng.sample(range(1, INT_MAX), 16)
    barrier = threading.Barrier(len(incarnations))
    winners: list[int] = []

    def record_peer(incarnation: int) -> None:
        barrier.wait()
        directory.record(2, incarnation)
        if directory.roster[2] == incarnation:
            winners.append(incarnation)

    threads = [threading.Thread(target=record_peer, args=(incarnation,)) for incarnation in incarnations]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert winners == [directory.roster[2]]


def test_databases_can_be_opened_from_other_threads(directory: DataDirectory, rng: random.Random) -> None:
    """The acceptor and the learner open their own databases. The lock of the directory belongs to the process."""
    results: list[int] = []

    def acceptor() -> None:
        with directory.open_journal() as journal:
            journal.commit([vote(1)])
            results.append(len(journal.load().votes))

    def learner() -> None:
        with directory.open_lease_tables() as tables:
            history = LeaseHistory(rng, tables.load())
            history.apply_some(50)
            tables.save(history.state)
            results.append(tables.load().applied_upto)

    for work in (acceptor, learner):
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
    assert results == [1, 50]


def test_p2_a_directory_removed_while_its_node_runs_is_detected(tmp_path: Path) -> None:
    """Writes to deleted or moved files are not durable, even if they are synced."""
    with DataDirectory(tmp_path / "data", Identity("lessor", 1, (1,))) as directory:
        directory.check()
        (tmp_path / "data").rename(tmp_path / "elsewhere")
        with pytest.raises(StorageFailed, match="removed or replaced"):
            directory.check()


# --- members that change ---------------------------------------------------------------------------------------------


def test_after_a_change_the_command_line_may_name_other_members(tmp_path: Path) -> None:
    fewer = replace(ALICE, members=ALICE.members[:2])
    create_directory(tmp_path)
    with pytest.raises(ForeignDatabase, match="start the node with its original members"):
        DataDirectory(tmp_path, fewer)
    with DataDirectory(tmp_path, ALICE) as directory:
        directory.mark_members_changed()
    with DataDirectory(tmp_path, fewer) as directory:
        assert not directory.joined


@pytest.mark.parametrize("joins", [False, True])
def test_only_a_joining_node_is_advised_to_delete_its_directory(tmp_path: Path, *, joins: bool) -> None:
    DataDirectory(tmp_path, ALICE, joins=joins).close()
    with pytest.raises(ForeignDatabase) as renamed:
        DataDirectory(tmp_path, replace(ALICE, cluster="other"), joins=True)
    assert (f"never been initialized or admitted, deleting {tmp_path} is enough" in str(renamed.value)) == joins
    with pytest.raises(ForeignDatabase, match=r"another directory \([^)]*\)$"):
        DataDirectory(tmp_path, replace(ALICE, node=2), joins=True)


def test_a_directory_that_joined_a_cluster_remembers_it(tmp_path: Path) -> None:
    with DataDirectory(tmp_path, ALICE, joins=True) as directory:
        directory.mark_members_changed()
    with DataDirectory(tmp_path, replace(ALICE, members=(ALICE.node,))) as directory:
        assert directory.joined
    with DataDirectory(create_directory(tmp_path / "founder"), ALICE, joins=True) as directory:
        assert not directory.joined, "--join counts only for an empty directory"


@pytest.mark.parametrize("joins", [False, True])
@pytest.mark.parametrize("subdirectory", ["node1", "new/node1"])
def test_a_directory_with_node_files_in_a_subdirectory_is_refused(
    tmp_path: Path, subdirectory: str, *, joins: bool
) -> None:
    """As after `cp -r new/node1 DATA`. The node would grant tokens from 1 beside the restored state (P5)."""
    create_directory(tmp_path / subdirectory)
    before = sorted(tmp_path.iterdir())
    with pytest.raises(
        ForeignDatabase, match=f"{subdirectory} contains a node's files; point --data at that directory"
    ):
        DataDirectory(tmp_path, ALICE, joins=joins)
    assert sorted(tmp_path.iterdir()) == before


@pytest.mark.slow
@pytest.mark.parametrize("name", mostly_slow(DATABASES))
def test_restored_files_next_to_a_stale_log_are_refused(tmp_path: Path, name: str) -> None:
    """As after copying them over the directory of a killed node. SQLite would apply its log to the restored file."""
    members = {node: f"tcp://h{node}:7411" for node in ALICE.members}
    (tmp_path / "new").mkdir()
    restored = create_directories(tmp_path / "new", tmp_path, ALICE.cluster, members, StateMachine())[ALICE.node]
    with closing(sqlite3.connect(create_directory(tmp_path / "old") / name)) as old:
        old.execute("PRAGMA user_version = 1")
        stale_log = Path(shutil.copy(tmp_path / "old" / f"{name}-wal", restored))
    before = (restored / name).read_bytes()
    with pytest.raises(ForeignDatabase, match=f"{name}-wal was left behind by an earlier node; install the restored"):
        DataDirectory(restored, ALICE)
    assert (restored / name).read_bytes() == before

    stale_log.unlink()
    with DataDirectory(restored, ALICE) as directory, directory.open_journal() as journal:
        journal.commit([vote(1)])
        directory.record(99, 1)
        shutil.copytree(restored, tmp_path / "killed")
    with DataDirectory(tmp_path / "killed", ALICE) as directory:
        assert directory.roster[99] == 1, "the node's own log is accepted"
