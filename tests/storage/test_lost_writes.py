"""Lost writes: a disk reports a page as written, but keeps its old content. The loss is detected, or has no effect.

The old page is at the right offset and its checksums are correct, so only other pages can show that it is old.
"""

import random
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from lessor.core.ballot import Ballot
from lessor.core.errors import Corrupt, ForeignDatabase
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, Ping, derive_proof
from lessor.core.wire.entries import Batch
from lessor.core.wire.messages import Truncate, WritePromise, WriteWatermark
from lessor.storage.database import PAGE_BYTES, Owner
from lessor.storage.directory import DATABASE_FILES, DataDirectory
from lessor.storage.journal import Journal, JournalContents, JournalWrite
from lessor.storage.lease_tables import LeaseTables
from lessor.storage.sqlite import SqliteStore

from ..support.tiers import mostly_slow
from .histories import ALICE, LeaseHistory, vote

FIRST, NEXT = Ballot(1, 1), Ballot(2, 3)

BLOCK_BYTES = 4096
"""What a disk writes, or loses, at once. It does not follow the page size of a database."""

LAST_COMMITS: dict[str, list[JournalWrite]] = {
    "a vote": [vote(61)],
    "many votes": [vote(slot, entry=bytes(500)) for slot in range(61, 90)],
    "a vote and a watermark": [vote(61), WriteWatermark(FIRST, 60)],
    "a vote for another value": [vote(60, FIRST, b"other")],
    "votes of another ballot": [WritePromise(NEXT), *(vote(slot, NEXT) for slot in range(50, 62))],
    "a promise": [WritePromise(NEXT)],
    "a watermark": [WriteWatermark(FIRST, 60)],
    "a truncation": [Truncate(30)],
    "a truncation of all": [Truncate(60)],
    "a truncation of more than there is": [Truncate(1_000)],
    "a truncation and a vote": [Truncate(59), vote(61)],
}


def revert_each_block(before: bytes, path: Path) -> Iterator[int]:
    """Restore each changed block of a file to its content `before`, one at a time. At the end the file is as it was."""
    after = path.read_bytes()
    for start in range(0, min(len(before), len(after)), BLOCK_BYTES):
        end = start + BLOCK_BYTES
        if before[start:end] != after[start:end]:
            path.write_bytes(after[:start] + before[start:end] + after[end:])
            yield start // BLOCK_BYTES
    path.write_bytes(after)


def read_journal(path: Path, owner: Owner) -> JournalContents | Corrupt:
    try:
        with Journal(SqliteStore(path), owner) as journal:
            return journal.load()
    except Corrupt as error:
        return error


@pytest.mark.parametrize("default_page_bytes", [1024, 4096])
def test_p2_no_two_pages_share_a_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, default_page_bytes: int
) -> None:
    """Otherwise one lost write could revert a vote together with the sum that would reveal it."""
    connect = sqlite3.connect

    def connect_to_another_build(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*arguments, **options)
        connection.execute(f"PRAGMA page_size = {default_page_bytes}")
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_to_another_build)
    DataDirectory(tmp_path / "data", ALICE).close()
    for name in DATABASE_FILES:
        with closing(connect(tmp_path / "data" / name)) as shell:
            assert shell.execute("PRAGMA page_size").fetchone() == (PAGE_BYTES,), name
    assert PAGE_BYTES % BLOCK_BYTES == 0


@pytest.mark.parametrize("votes", [0, 1, 3])
def test_p2_a_lost_block_write_in_a_nearly_empty_journal_stops_the_node(tmp_path: Path, votes: int) -> None:
    """The votes still fit in their table's first page, which is next to that of the state row."""
    path = tmp_path / "data"
    file = path / "journal.db"
    with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
        journal.commit([WritePromise(FIRST), *map(vote, range(1, votes + 1))])
    for write in (vote(votes + 1), WritePromise(NEXT)):
        before = file.read_bytes()
        with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
            owner = directory._owner
            journal.commit([write])
            expected = journal.load()
        results = [read_journal(path, owner) for _ in revert_each_block(before, file)]
        assert all(isinstance(result, Corrupt) or result == expected for result in results)
        assert sum(isinstance(result, Corrupt) for result in results) >= 2


@pytest.mark.parametrize("writes", mostly_slow(LAST_COMMITS.values()), ids=LAST_COMMITS.keys())
def test_p2_a_lost_page_write_in_the_journal_stops_the_node(tmp_path: Path, writes: list[JournalWrite]) -> None:
    path = tmp_path / "data"
    file = path / "journal.db"
    with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
        for slot in range(1, 61):
            journal.commit([WritePromise(FIRST), vote(slot, entry=bytes(300))])
    before = file.read_bytes()
    with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
        owner = directory._owner
        journal.commit(writes)
        expected = journal.load()
    detected = 0
    for page in revert_each_block(before, file):
        result = read_journal(path, owner)
        if isinstance(result, Corrupt):
            detected += 1
            assert "replace node 1" in str(result)
        else:  # a lost write that only affects the list of free pages
            assert result == expected, f"page {page}"
    assert detected >= 2
    assert read_journal(path, owner) == expected


@pytest.mark.slow
def test_p2_an_old_version_of_another_page_in_the_journal_stops_the_node(tmp_path: Path) -> None:
    """Free pages still contain truncated votes with correct checksums. Any of them may appear at any offset."""
    path = tmp_path / "data"
    file = path / "journal.db"
    with DataDirectory(path, ALICE) as directory, directory.open_journal() as journal:
        owner = directory._owner
        for slot in range(1, 61):
            journal.commit([vote(slot, entry=bytes(300)), WriteWatermark(FIRST, slot), Truncate(slot - 24)])
        expected = journal.load()
    intact = file.read_bytes()
    starts = range(0, len(intact), PAGE_BYTES)
    detected = 0
    for start in starts:
        for other in starts:
            data = bytearray(intact)
            data[start : start + PAGE_BYTES] = intact[other : other + PAGE_BYTES]
            file.write_bytes(data)
            result = read_journal(path, owner)
            detected += isinstance(result, Corrupt)
            assert isinstance(result, Corrupt) or result == expected, f"page at {other} in place of the one at {start}"
    assert detected > len(starts)


def many_changes(history: LeaseHistory, tables: LeaseTables) -> None:
    history.apply_some(20)
    tables.save(history.state)


def one_renewed_session(history: LeaseHistory, tables: LeaseTables) -> None:
    """The number of records stays the same, so no count can show the loss."""
    record = history.state.open_sessions.records()[-1]
    session = record.session
    pings = [encode(Command(session, session, 1_000_000, 0, Ping(()), proof=derive_proof(record.key)))]
    history.state.apply(history.state.applied_upto + 1, Batch(history.term, history.elapsed_ms + 1, tuple(pings)))
    assert session in history.state.open_sessions.changed
    tables.save(history.state)


def replaced_state(history: LeaseHistory, tables: LeaseTables) -> None:
    history.apply_some(20)
    tables.replace(history.state)


@pytest.mark.slow
@pytest.mark.parametrize("change", mostly_slow([many_changes, one_renewed_session, replaced_state]))
def test_p1_a_lost_page_write_in_the_lease_tables_stops_the_node(
    tmp_path: Path, rng: random.Random, change: Callable[[LeaseHistory, LeaseTables], None]
) -> None:
    """P1: with ended leases, or without renewals, the node would differ from the others."""
    path = tmp_path / "data"
    file = path / "leases.db"
    with DataDirectory(path, ALICE) as directory, directory.open_lease_tables() as tables:
        history = LeaseHistory(rng, tables.load())
        history.apply_some(200)
        tables.save(history.state)
    before = file.read_bytes()
    with DataDirectory(path, ALICE) as directory, directory.open_lease_tables() as tables:
        history.state = tables.load()
        change(history, tables)
        expected = tables.load().snapshot()
    detected = 0
    for page in revert_each_block(before, file):
        try:
            with DataDirectory(path, ALICE) as directory, directory.open_lease_tables() as tables:
                assert tables.load().snapshot() == expected, f"page {page}"
        except Corrupt:
            detected += 1
    assert detected >= 2


def test_p2_a_lost_page_write_in_the_roster_stops_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the roster looked incomplete, the node would discard its journal."""
    path = tmp_path / "data"
    file = path / "node.db"
    with monkeypatch.context() as dying:
        dying.setattr(DataDirectory, "_write_roster", lambda *_: None)
        DataDirectory(path, ALICE).close()
    versions = [file.read_bytes()]
    for node in (1, 2, 3):
        with DataDirectory(path, ALICE) as directory:
            directory.record(node, directory.incarnation)
        versions.append(file.read_bytes())
    shutil.copytree(path, tmp_path / "original")
    for before in versions[:-1]:
        detected = 0
        for _ in revert_each_block(before, file):
            with pytest.raises((Corrupt, ForeignDatabase), match="replace node 1"):
                DataDirectory(path, ALICE)
            detected += 1
        assert detected == 2
    DataDirectory(path, ALICE).close()
