"""A full or failing disk: the error names the file, the cause and the remedy, and nothing is written afterwards."""

import random
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from lessor.core.errors import Corrupt
from lessor.core.wire.messages import Truncate
from lessor.storage.directory import DataDirectory
from lessor.storage.failures import StorageFailed, translate_sqlite_error
from lessor.storage.journal import Journal
from lessor.storage.lease_tables import LeaseTables

from .histories import ALICE, LeaseHistory, vote
from .processes import FILL, finish, run

DISK_FULL = (
    r"cannot write to .*{}: database or disk is full \(SQLITE_FULL\); the disk is full; free up space and restart"
)


def forbid_growth(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA max_page_count = 1").fetchone()


def test_a_journal_on_a_full_disk_fails_with_the_cause_and_refuses_later_writes(directory: DataDirectory) -> None:
    with directory.open_journal() as journal:
        journal.commit([vote(1)])
        before = journal.load()
        forbid_growth(journal._database.connection)
        with pytest.raises(StorageFailed, match=DISK_FULL.format(r"journal\.db")) as raised:
            journal.commit([vote(2, entry=bytes(100_000))])
        assert raised.value.indefinite
        journal._database.connection.execute("PRAGMA max_page_count = 1000000").fetchone()  # too late
        for attempt in (
            lambda: journal.commit([vote(2)]),
            lambda: journal.commit([Truncate(1)]),
            journal._database.checkpoint,
            journal.load,
        ):
            with pytest.raises(StorageFailed, match="the disk is full"):
                attempt()
        journal.commit([])  # an empty commit writes nothing, so it succeeds
    with directory.open_journal() as journal:
        assert journal.load() == before


def test_lease_tables_on_a_full_disk_keep_the_last_save(directory: DataDirectory, rng: random.Random) -> None:
    with directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(30)
        tables.save(history.state)
        saved = [history.state.snapshot()]
        forbid_growth(tables._database.connection)
        with pytest.raises(StorageFailed, match=DISK_FULL.format(r"leases\.db")):
            save_each(tables, history, saved)
        with pytest.raises(StorageFailed, match="the disk is full"):
            tables.replace(history.state)
    with directory.open_lease_tables() as tables:
        assert tables.load().snapshot() == saved[-1]


def test_a_new_peer_that_cannot_be_stored_is_not_accepted(directory: DataDirectory) -> None:
    directory._database.connection.execute("PRAGMA query_only = ON").fetchone()
    with pytest.raises(
        StorageFailed, match=r"cannot write to .*node\.db: .* \(SQLITE_READONLY\); grant the node's user"
    ):
        directory.record(2, 5)
    directory._database.connection.execute("PRAGMA query_only = OFF").fetchone()
    assert directory.roster.get(2) is None
    with pytest.raises(StorageFailed, match=r"node\.db"):
        directory.record(3, 5)


@pytest.mark.deep
def test_a_journal_that_cannot_grow_keeps_its_acknowledged_writes(tmp_path: Path) -> None:
    """The kernel refuses the write, as with a quota: first for the write-ahead log, then for the database."""
    for limit in (200_000, 3_000_000):
        path = tmp_path / str(limit)
        DataDirectory(path, ALICE).close()
        process = run(FILL, path, limit)
        out, errors = finish(process)
        assert errors == ""
        *acknowledged, failure, again, load, truncate = out.splitlines()
        assert len(acknowledged) > 10
        assert failure.startswith(f"failed: cannot write to {path}/journal.db: disk I/O error (SQLITE_IOERR_WRITE); ")
        assert "a quota or file size limit was reached" in failure
        for line in (again, load, truncate):
            assert line == failure.replace("failed:", "again:")
        with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
            slots = [vote.slot for vote in journal.load().votes]
            assert slots[: len(acknowledged)] == [int(slot) for slot in acknowledged]
            assert len(slots) <= len(acknowledged) + 1
            journal.commit([vote(len(slots) + 1)])


def test_every_commit_after_a_failed_checkpoint_fails(
    directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed sync must not be repeated: it would seem to succeed, and the log would be overwritten."""
    with directory.open_journal() as journal:
        journal.commit([vote(1)])
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
        error.sqlite_errorname = "SQLITE_IOERR_FSYNC"
        monkeypatch.setattr(journal._database, "connection", FailingCheckpoint(journal._database.connection, error))
        slots = range(2, 50)
        with pytest.raises(
            StorageFailed, match=r"journal\.db: disk I/O error \(SQLITE_IOERR_FSYNC\); the disk reported"
        ):
            commit_each(journal, slots)
        monkeypatch.undo()
        with pytest.raises(StorageFailed, match="SQLITE_IOERR_FSYNC"):
            journal.commit([vote(50)])


def save_each(tables: LeaseTables, history: LeaseHistory, saved: list[bytes]) -> None:
    for _ in range(200):
        tables.save(history.state)
        saved.append(history.state.snapshot())
        history.apply_some(30)


def commit_each(journal: Journal, slots: range) -> None:
    for slot in slots:
        journal.commit([vote(slot, entry=bytes(500_000))])


class FailingCheckpoint:
    """A connection to a disk whose sync fails at the next checkpoint."""

    def __init__(self, connection: sqlite3.Connection, error: sqlite3.Error) -> None:
        self.connection = connection
        self.error = error
        self.in_transaction = False

    def execute(self, statement: str, *parameters: Any) -> sqlite3.Cursor:
        if "wal_checkpoint" in statement:
            raise self.error
        return self.connection.execute(statement, *parameters)

    run = execute


def test_the_error_for_a_read_only_file_says_so(tmp_path: Path) -> None:
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        owner = directory._owner
    error = sqlite3.OperationalError("unable to open database file")
    error.sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    error.sqlite_errorname = "SQLITE_CANTOPEN"
    translated = translate_sqlite_error(error, tmp_path / "journal.db", owner.node, "open", reading=True)
    assert isinstance(translated, StorageFailed)
    assert "grant the node's user read and write access to this file and its directory" in str(translated)


def test_a_full_disk_at_startup_is_reported_as_such() -> None:
    """SQLite reports an I/O error in this case, because its index of the log does not fit on the disk."""
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_SHMSIZE
    error.sqlite_errorname = "SQLITE_IOERR_SHMSIZE"
    translated = translate_sqlite_error(error, Path("node.db"), 1, "open", reading=True)
    assert isinstance(translated, StorageFailed)
    assert "the disk is full; free up space" in str(translated)


def test_an_unknown_sqlite_error_means_damage_when_reading_and_failure_when_writing() -> None:
    """The statements are constant, so a statement that does not fit the tables means that the tables have changed."""
    error = sqlite3.OperationalError("no such column: slot")
    path = Path("journal.db")
    assert isinstance(translate_sqlite_error(error, path, 1, "read", reading=True), Corrupt)
    assert isinstance(translate_sqlite_error(error, path, 1, "write to", reading=False), StorageFailed)
    error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    assert isinstance(translate_sqlite_error(error, path, 1, "write to", reading=False), Corrupt)
