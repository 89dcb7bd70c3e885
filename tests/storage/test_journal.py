"""The journal: committed writes are found again in order, each commit is one transaction, and its size is limited."""

import itertools
import random
import sqlite3

import pytest

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.errors import Corrupt
from lessor.core.paxos.rollback import UNKNOWN_POSITION
from lessor.core.wire.messages import (
    JournalPosition,
    Truncate,
    Vote,
    WriteBoots,
    WritePeerPositions,
    WritePromise,
    WriteWatermark,
)
from lessor.storage import sqlite
from lessor.storage.directory import DataDirectory
from lessor.storage.failures import StorageFailed
from lessor.storage.journal import Journal, JournalContents, JournalWrite
from lessor.storage.sqlite import CHECKPOINT_BYTES

from .histories import ModelJournal, journal_writes, vote
from .stores import on_each_store

LARGEST = 2**63 - 1


def load(directory: DataDirectory) -> JournalContents:
    with directory.open_journal() as journal:
        return journal.load()


def commit(directory: DataDirectory, *batches: list[JournalWrite]) -> None:
    with directory.open_journal() as journal:
        for writes in batches:
            journal.commit(writes)


# --- P2: durable before sent -----------------------------------------------------------------------------------------


@on_each_store
def test_a_journal_counts_commits_once_its_first_boot_is_recorded(directory: DataDirectory) -> None:
    """Until then an older release can open it: the columns are not there yet."""
    commit(directory, [vote(1, Ballot(1, 1))])
    with directory.open_journal() as journal:
        assert not journal._database.upgraded
        journal.commit([vote(2, Ballot(1, 1))])
        assert journal.current_position == UNKNOWN_POSITION
        first = JournalPosition(7, 0)
        journal.commit([WriteBoots((first,))])
        assert journal._database.upgraded
        assert journal.current_position == JournalPosition(7, 1)
        journal.commit([vote(3, Ballot(1, 1))])
        peer_positions = (((2, 0), JournalPosition(5, 6)), ((3, LARGEST), JournalPosition(LARGEST, LARGEST)))
        journal.commit([WritePeerPositions(peer_positions)])
        assert journal.current_position == JournalPosition(7, 3)
    with directory.open_journal() as journal:
        contents = journal.load()
        assert (contents.position, contents.boots, contents.peer_positions) == (3, (first,), peer_positions)
        journal.commit([vote(4, Ballot(1, 1))])
        assert journal.load().position == 3, "peers cannot know of commits made before the new boot is recorded"
        journal.commit([WriteBoots((first, JournalPosition(8, 3)))])
        assert journal.current_position == JournalPosition(8, 4)


@on_each_store
def test_a_new_journal_has_promised_nothing(directory: DataDirectory) -> None:
    assert load(directory) == JournalContents(NO_BALLOT, [], 0, (NO_BALLOT, 0))


@pytest.mark.slow
@on_each_store
def test_committed_writes_survive_reopening(directory: DataDirectory, rng: random.Random) -> None:
    """P2: compared with a simple model, with reopenings in between."""
    model = ModelJournal()
    history = journal_writes(rng)
    for _ in range(5):
        with directory.open_journal() as journal:
            assert journal.load() == model.load()
            for writes in itertools.islice(history, 60):
                model.commit(writes)
                journal.commit(writes)
            assert journal.load() == model.load()


@on_each_store
def test_writes_of_one_commit_take_effect_in_their_order(directory: DataDirectory) -> None:
    early, late = Ballot(1, 1), Ballot(2, 3)
    commit(
        directory,
        [vote(1, early, b"old"), vote(2, early), vote(3, early)],
        [vote(1, late, b"new"), Truncate(2), vote(4, early, b"a"), vote(4, late, b"b"), Truncate(1)],
        [WritePromise(late), WriteWatermark(early, 7), WritePromise(early), WriteWatermark(late, 3)],
    )
    assert load(directory) == JournalContents(
        promised=early,  # an acceptor never does that, but the journal accepts it
        votes=[Vote(3, early, b"entry"), Vote(4, late, b"b")],
        truncated_upto=2,
        watermark=(late, 3),
    )


@on_each_store
def test_a_vote_after_a_truncation_in_the_same_commit_is_kept(directory: DataDirectory) -> None:
    commit(directory, [vote(5), Truncate(5), vote(6), vote(9), Truncate(6)])
    contents = load(directory)
    assert [vote.slot for vote in contents.votes] == [9]
    assert contents.truncated_upto == 6


@on_each_store
def test_the_largest_and_the_smallest_values_are_stored(directory: DataDirectory) -> None:
    ballot = Ballot(LARGEST, LARGEST)
    writes: list[JournalWrite] = [vote(1, Ballot(0, 0), b""), vote(LARGEST, ballot, bytes(2 * 1024 * 1024))]
    commit(directory, [*writes, WritePromise(ballot), WriteWatermark(ballot, LARGEST)])
    contents = load(directory)
    assert contents.votes == [Vote(1, NO_BALLOT, b""), Vote(LARGEST, ballot, bytes(2 * 1024 * 1024))]
    assert contents.promised == ballot
    assert contents.watermark == (ballot, LARGEST)


def test_each_commit_is_synced_before_it_returns(directory: DataDirectory) -> None:
    """P2 depends on these settings. That they work is up to SQLite."""
    with directory.open_journal() as journal:
        execute = journal._database.connection.execute
        assert execute("PRAGMA journal_mode").fetchone() == ("wal",)
        assert execute("PRAGMA synchronous").fetchone() == (2,)  # FULL: the log is synced at every commit
        assert execute("PRAGMA wal_autocheckpoint").fetchone() == (0,)  # SQLite would ignore a failed sync there


def test_a_commit_is_one_transaction_and_writes_the_state_once(directory: DataDirectory) -> None:
    with directory.open_journal() as journal:
        statements: list[str] = []
        journal._database.connection.set_trace_callback(statements.append)
        journal.commit([WritePromise(Ballot(1, 1)), vote(1), vote(2), WriteWatermark(Ballot(1, 1), 1), Truncate(1)])
        keywords = [statement.split()[0] for statement in statements]
        assert keywords == ["BEGIN", "SELECT", "DELETE", "INSERT", "INSERT", "COMMIT"]
        statements.clear()
        journal.commit([vote(3), vote(4), WriteWatermark(Ballot(1, 1), 4)])
        assert [statement.split()[0] for statement in statements] == ["BEGIN", "INSERT", "INSERT", "INSERT", "COMMIT"]


def test_an_empty_commit_does_nothing(directory: DataDirectory) -> None:
    with directory.open_journal() as journal:
        statements: list[str] = []
        journal._database.connection.set_trace_callback(statements.append)
        journal.commit([])
        assert statements == []


@on_each_store
def test_a_failed_write_changes_nothing_and_stops_the_journal(directory: DataDirectory) -> None:
    """The core never writes such a number, so after this error it cannot be trusted."""
    with directory.open_journal() as journal:
        journal.commit([vote(1)])
        before = journal.load()
        with pytest.raises((OverflowError, StorageFailed)):
            journal.commit([vote(2), WritePromise(Ballot(2**64, 1))])
        with pytest.raises(StorageFailed, match=r"int (too large|out of range)"):
            journal.commit([vote(2)])
    assert load(directory) == before


# --- P10: bounded ----------------------------------------------------------------------------------------------------


@pytest.mark.deep
@pytest.mark.parametrize(("votes", "entry_bytes", "rounds"), [(50, 200, 1_200), (1, 200_000, 300), (3, 3_000, 2_000)])
def test_the_journal_does_not_grow_with_the_number_of_slots(
    directory: DataDirectory, votes: int, entry_bytes: int, rounds: int
) -> None:
    """P10: the retained votes are limited, and so is the size of the files, however many slots there were."""
    retained = 1_000_000 // entry_bytes
    peak, log_peak = [], []
    files = directory.path / "journal.db", directory.path / "journal.db-wal"
    with directory.open_journal() as journal:
        journal._database.connection.execute("PRAGMA synchronous = OFF")  # only to make this test faster
        slot = 0
        for _ in range(rounds):
            writes: list[JournalWrite] = [vote(slot + index, entry=bytes(entry_bytes)) for index in range(1, votes + 1)]
            slot += votes
            if slot > retained:
                writes.append(Truncate(slot - retained))
            journal.commit(writes)
            peak.append(files[0].stat().st_size)
            log_peak.append(files[1].stat().st_size)
    assert peak[-1] < 4_000_000
    assert peak[-1] == peak[rounds // 2], "the file still grows"
    assert max(log_peak) < 2 * CHECKPOINT_BYTES


# --- exclusive use ---------------------------------------------------------------------------------------------------


def test_no_other_connection_can_use_the_journal_while_it_is_open(
    directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "BUSY_TIMEOUT_S", 0)
    path = directory.path / "journal.db"
    with directory.open_journal():
        with pytest.raises(StorageFailed, match="another program is using this file"):
            directory.open_journal()
        other = sqlite3.connect(path, timeout=0)
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("SELECT count(*) FROM votes").fetchone()
        other.close()
    assert load(directory).votes == []


# --- together with the lease tables ----------------------------------------------------------------------------------


def fill_and_load(journal: Journal, slots: range, truncated_upto: int = 0) -> JournalContents:
    journal.commit([*map(vote, slots), Truncate(truncated_upto)])
    return journal.load()


@on_each_store
def test_a_journal_without_a_gap_to_the_lease_tables_is_used_unchanged(directory: DataDirectory) -> None:
    with directory.open_journal() as journal:
        contents = fill_and_load(journal, range(1, 11), truncated_upto=4)
        for applied_upto in range(4, 11):
            assert journal.reconcile(contents, applied_upto, snapshot_upto=0) == contents
            assert journal.reconcile(contents, applied_upto, snapshot_upto=4) == contents


@on_each_store
def test_votes_below_a_snapshot_are_deleted_so_they_are_not_served_as_chosen(directory: DataDirectory) -> None:
    """P1: a node crashed after it installed a snapshot, and before it truncated the votes below it."""
    with directory.open_journal() as journal:
        contents = journal.reconcile(fill_and_load(journal, range(3, 12, 4)), applied_upto=8, snapshot_upto=8)
        assert [vote.slot for vote in contents.votes] == [11]
        assert contents.truncated_upto == 8
        assert journal.load() == contents


@on_each_store
def test_a_journal_that_lost_applied_votes_stops_the_node(directory: DataDirectory) -> None:
    """A journal that was restored from an old copy, or whose log was deleted, has lost later promises."""
    with directory.open_journal() as journal:
        contents = fill_and_load(journal, range(1, 11))
        with pytest.raises(Corrupt, match=r"journal.* is missing votes for slots up to 11.* replace node 1"):
            journal.reconcile(contents, applied_upto=11, snapshot_upto=0)
        journal.commit([Truncate(7)])
        with pytest.raises(Corrupt, match="begins after slot 7, but the lease tables end at slot 6"):
            journal.reconcile(journal.load(), applied_upto=6, snapshot_upto=0)
