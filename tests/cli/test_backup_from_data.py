"""`lessor backup --from-data` saves all that a stopped node knows to be chosen, without modifying its data."""

import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.cli.commands.backup.archive import read_backup
from lessor.client.ops.status import query_status
from lessor.core.ballot import Ballot
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import encode
from lessor.core.wire.entries import NoOp
from lessor.core.wire.messages import Vote, WriteVote, WriteWatermark
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.new_cluster import create_directories
from lessor.storage.postgresql_url import PostgresqlUrl
from lessor.storage.stopped_node import read_stopped_node

from ..storage.stores import MemoryStore, postgres_url
from ..support import postgres
from ..support.directories import snapshot_directory
from ..support.nodes import running_node
from ..support.sockets import free_endpoints
from ..support.tiers import mostly_slow
from ..support.waiting import until
from .commands import DEAD_ENDPOINT, CliResult, Run

OLD, NEW = Ballot(1, 2), Ballot(2, 3)

Save = Callable[..., CliResult]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out" / "last.lessor"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "nodes" / "1"


@pytest.fixture
def save(run: Run, file: Path) -> Save:
    """Back up a directory; check that it is unchanged and that no partial file is left."""

    def save(directory: Path, *extra_args: str) -> CliResult:
        before = snapshot_directory(directory)
        result = run("backup", str(file), "--from-data", str(directory), *extra_args)
        assert snapshot_directory(directory) == before
        assert list(file.parent.iterdir()) == [file] * (result.code == exit_codes.OK), result.err
        return result

    return save


def test_restored_files_next_to_a_stale_log_are_refused(save: Save, tmp_path: Path) -> None:
    """SQLite would apply the log to the restored file, and the backup would hold the earlier node's state."""
    (tmp_path / "new").mkdir()
    restored = create_directories(tmp_path / "new", tmp_path, "lessor", {1: DEAD_ENDPOINT}, StateMachine())[1]
    with closing(sqlite3.connect(tmp_path / "old.db")) as old:
        old.executescript("PRAGMA journal_mode = WAL; PRAGMA user_version = 1")
        shutil.copy(tmp_path / "old.db-wal", restored / "leases.db-wal")
    result = save(restored)
    assert result.code == exit_codes.FAILED
    assert "leases.db-wal was left behind by an earlier node" in result.err


def write_register(endpoints: str) -> int:
    with lessor.connect(endpoints) as client, client.lock("config") as lease:
        lease.write(b"precious")
        return lease.token


def read_registers(file: Path) -> list[bytes]:
    return [record.data for record in StateMachine.restore(read_backup(file)[1]).registers.table.records()]


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data = tmp_path_factory.mktemp("original") / "1"
    with running_node(data) as node:
        write_register(node.endpoints)
    return data


@pytest.fixture
def stopped_node(original: Path, data: Path) -> Path:
    """The directory of a node that has one register. It is a copy, which the test may damage."""
    return shutil.copytree(original, data)


@pytest.fixture
def crashed_node(tmp_path: Path) -> Path:
    """The directory of a node whose register is only in its logs."""
    with running_node(tmp_path / "running") as node:
        write_register(node.endpoints)
        # Another process copies the files, because closing one here would release the node's locks on it.
        subprocess.run(["cp", "-R", tmp_path / "running", tmp_path / "crashed"], check=True)
    return tmp_path / "crashed"


def move_behind_links(directory: Path, target: Path, suffixes: tuple[str, ...]) -> None:
    target.mkdir()
    for name in ("journal.db", "leases.db"):
        for suffix in suffixes:
            (directory / f"{name}{suffix}").rename(target / f"fast-{name}{suffix}")
        (directory / name).symlink_to(f"../{target.name}/fast-{name}")


def test_the_log_of_a_linked_database_is_saved(save: Save, file: Path, crashed_node: Path, tmp_path: Path) -> None:
    move_behind_links(crashed_node, tmp_path / "fast", ("", "-wal"))
    assert save(crashed_node).code == exit_codes.OK
    assert read_registers(file) == [b"precious"]


def test_a_log_that_was_left_beside_a_link_is_refused(save: Save, crashed_node: Path, tmp_path: Path) -> None:
    move_behind_links(crashed_node, tmp_path / "fast", ("",))
    remedy = f"move that file to {tmp_path.resolve()}/fast/fast-journal.db-wal"
    assert remedy in save(crashed_node).err
    with pytest.raises(lessor.LessorError, match="left behind"), running_node(crashed_node):
        pass


@pytest.mark.slow
def test_the_survivor_of_three_nodes_becomes_a_new_cluster(save: Save, file: Path, run: Run, tmp_path: Path) -> None:
    endpoints = free_endpoints(3)
    nodes = [Node(NodeConfig(node, endpoints, tmp_path / f"n{node}")).start() for node in endpoints]
    try:
        token = write_register(",".join(endpoints.values()))
        until(
            lambda: [status.registers for status in query_status([endpoints[1]]).responses] == [1],
            "node 1 has the register",
        )
    finally:
        for node in nodes:
            node.stop()
    result = save(tmp_path / "n1")
    assert "recent writes may be missing" in result.err
    into = ("--into", str(tmp_path / "new"), "--longest-lease", "0")
    assert run("restore", str(file), "--cluster", "1=tcp://127.0.0.1:1", *into).code == exit_codes.OK
    with running_node(tmp_path / "new" / "node1") as new, lessor.connect(new.endpoints) as client:
        register = client.read_register("config")
        assert register is not None
        assert register.data == b"precious"
        assert client.acquire("other", timeout=60).token > token


@pytest.mark.slow
@pytest.mark.parametrize(
    ("members", "joins", "ballots", "watermark", "slot"),
    mostly_slow(
        [
            pytest.param((1, 2, 3), False, [NEW, NEW, NEW], 2, 2, id="an accepted vote is not chosen yet"),
            pytest.param((1, 2, 3), False, [NEW, OLD, NEW], 3, 1, id="another value may have replaced an old vote"),
            pytest.param((1, 2, 3), False, [NEW, None, NEW], 3, 1, id="a gap ends the replay"),
            pytest.param((1,), False, [NEW, NEW, NEW], 1, 3, id="the only member is a quorum"),
            pytest.param((1,), True, [NEW, NEW, NEW], 1, 1, id="a node that joined is not the only member"),
        ]
    ),
)
def test_only_chosen_entries_of_the_journal_are_applied(
    *, members: tuple[int, ...], joins: bool, ballots: list[Any], watermark: int, slot: int, save: Save, data: Path
) -> None:
    votes = [Vote(number, ballot, encode(NoOp())) for number, ballot in enumerate(ballots, 1) if ballot]
    with DataDirectory(data, Identity("c", 1, members), joins=joins) as directory, directory.open_journal() as journal:
        journal.commit([*map(WriteVote, votes), WriteWatermark(NEW, watermark)])
    result = save(data, "--json")
    assert (result.json["cluster"], result.json["slot"]) == ("c", slot)


def test_commits_that_a_crash_left_in_the_write_ahead_log_are_saved(save: Save, data: Path, tmp_path: Path) -> None:
    with DataDirectory(data, Identity("c", 1, (1,))) as directory, directory.open_journal() as journal:
        journal.commit([WriteVote(Vote(1, NEW, encode(NoOp())))])
        crashed = shutil.copytree(data, tmp_path / "crashed")
    assert (crashed / "journal.db-wal").stat().st_size
    assert save(crashed, "--json").json["slot"] == 1


def test_a_running_node_is_refused(run: Run, data: Path, file: Path) -> None:
    with running_node(data) as node:
        result = run("backup", str(file), "--from-data", str(data))
        assert result.code == exit_codes.FAILED
        assert f"is in use by process {os.getpid()}; stop that node first" in result.err
        assert write_register(node.endpoints)
    assert list(file.parent.iterdir()) == []


@pytest.mark.slow
def test_a_directory_that_is_not_a_node_is_refused(save: Save, stopped_node: Path, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    for directory, message in (
        (tmp_path / "typo", "is not a directory"),
        (stopped_node / "node.db", "is not a directory"),
        (tmp_path / "empty", "it has no node.db"),
        (stopped_node.parent, f"did you mean {stopped_node}?"),
    ):
        result = save(directory)
        assert (result.code, message in result.err) == (exit_codes.USAGE, True), result.err


def test_a_node_without_state_is_refused(save: Save, data: Path) -> None:
    DataDirectory(data, Identity("c", 1, (1, 2, 3)), joins=True).close()
    result = save(data)
    assert result.code == exit_codes.FAILED
    assert "has no state to save" in result.err


def test_a_read_only_copy_without_its_lock_is_saved(save: Save, stopped_node: Path, file: Path) -> None:
    (stopped_node / "lock").unlink()
    for path in (*stopped_node.iterdir(), stopped_node):
        path.chmod(0o500)
    assert save(stopped_node).code == exit_codes.OK
    assert read_registers(file) == [b"precious"]


def test_a_node_that_refuses_to_start_is_saved_with_its_reason(save: Save, stopped_node: Path, file: Path) -> None:
    (stopped_node / "refused").write_text("it was restored from an older copy. Replace it.")
    assert "its state may be stale: it was restored from an older copy\n" in save(stopped_node).err
    assert read_registers(file) == [b"precious"]


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"x" * 5000)])
def test_the_lease_tables_are_saved_without_the_journal(
    damage: Callable[[Path], object], save: Save, stopped_node: Path, file: Path
) -> None:
    damage(stopped_node / "journal.db")
    assert f"only the lease tables were backed up, because {stopped_node / 'journal.db'} is " in save(stopped_node).err
    assert read_registers(file) == [b"precious"]


def test_damaged_lease_tables_are_refused(save: Save, stopped_node: Path) -> None:
    with closing(sqlite3.connect(stopped_node / "leases.db")) as connection, connection:
        connection.execute("UPDATE registers SET data = x'00'")
    result = save(stopped_node)
    assert result.code == exit_codes.FAILED
    assert f"{stopped_node / 'leases.db'} is corrupt" in result.err
    assert result.err.endswith("Use another node's data or an earlier backup\n")


def test_the_backup_is_not_written_into_the_directory(run: Run, stopped_node: Path) -> None:
    before = snapshot_directory(stopped_node.parent)
    assert (
        "did you mean" in run("backup", str(stopped_node.with_name("x")), "--from-data", str(stopped_node.parent)).err
    )
    for name in ("last.lessor", "leases.db"):
        result = run("backup", str(stopped_node / name), "--from-data", str(stopped_node), "--overwrite")
        assert (result.code, "which must not be modified" in result.err) == (exit_codes.USAGE, True)
    assert snapshot_directory(stopped_node.parent) == before


@pytest.mark.slow
def test_backup_without_a_leader_suggests_from_data(run: Run, file: Path, data: Path) -> None:
    endpoints = free_endpoints(1) | {2: DEAD_ENDPOINT}
    with Node(NodeConfig(1, endpoints, data)).start():
        result = run("backup", str(file), "--endpoints", endpoints[1], "--request-timeout", "300ms")
    assert result.code == exit_codes.UNAVAILABLE
    assert result.err.count("`lessor backup FILE --from-data DIR`") == 1


@pytest.mark.deep
def test_a_node_with_postgresql_is_saved(postgres_host: str, save: Save, data: Path, file: Path) -> None:
    psycopg = pytest.importorskip("psycopg")
    url = postgres_url(postgres_host)

    def execute(statement: str) -> Any:
        with psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def expect_refusal(directory: Path, store: PostgresqlUrl) -> str:
        result = save(directory, "--store", store.secret)
        assert (result.code, "unused" in result.err) == (exit_codes.FAILED, False)
        return result.err

    drop = "DROP SCHEMA IF EXISTS lessor_journal, lessor_leases CASCADE"
    execute(drop)
    with Node(NodeConfig(1, free_endpoints(1), data, store=url)).start() as node:
        write_register(node.endpoints)
        assert "is in use by a node" in expect_refusal(shutil.copytree(data, data.with_name("copy")), url)
    assert "pass its URL in --store" in save(data).err
    assert "correct --store" in expect_refusal(data, postgres_url(postgres_host, "nosuch"))
    commits = "SELECT * FROM lessor_journal.commits, lessor_leases.commits"
    before = execute(commits)
    assert "only the lease tables" not in save(data, "--store", url.secret).err
    assert (read_registers(file), execute(commits)) == ([b"precious"], before)
    file.unlink()
    assert "commits" not in save(data, "--store", url.secret).err
    file.unlink()
    execute("UPDATE lessor_journal.commits SET count = 1")
    assert "the journal in --store has only 1 of the node's" in save(data, "--store", url.secret).err
    file.unlink()
    execute(drop)
    assert "has no lessor tables" in expect_refusal(data, url)
    DataDirectory(data.with_name("other"), Identity("lessor", 2, (2,)), store=url).close()
    assert "belongs to node 2" in expect_refusal(data, url)


def test_a_key_value_store_that_lacks_commits_is_reported(data: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    store, endpoints = MemoryStore(), free_endpoints(1)

    def read_warnings() -> str:
        return " ".join(read_stopped_node(data, tmp_path_factory.mktemp("scratch"), store.open).warnings)

    with Node(NodeConfig(1, endpoints, data, store=store.open)).start() as node:
        write_register(node.endpoints)
    older = dict(store.data)
    with Node(NodeConfig(1, endpoints, data, store=store.open)).start() as node:
        write_register(node.endpoints)
    assert read_warnings() == ""
    store.data = older
    assert "the journal in --store has only" in read_warnings()
    (data / "commits").write_bytes(b"")
    assert "cannot tell whether the store has all of the node's commits" in read_warnings()
