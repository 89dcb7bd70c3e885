"""The contract tests for stores catch each way in which a store can be broken."""

import sqlite3
import unittest

import pytest

from lessor.core.errors import BadRequest
from lessor.store import StoreConfig
from lessor.testing import StoreContract, check_store

from ..support.tiers import mostly_deep, mostly_slow


class TableStore:
    """A correct store, of which each subclass breaks one rule."""

    QUERY = "SELECT key, value FROM pairs WHERE key >= ? AND key < ? ORDER BY key"
    SAME_THREAD = False

    def __init__(self, config):
        path = config.options.get("path", config.directory / "pairs.db")
        self.db = sqlite3.connect(path, check_same_thread=self.SAME_THREAD)
        self.db.execute("PRAGMA synchronous = OFF")  # faster, and a killed process loses nothing
        self.db.execute("CREATE TABLE IF NOT EXISTS pairs (key UNIQUE, value)")

    def read(self, start, stop):
        return self.db.execute(self.QUERY, (start, stop)).fetchall()

    def commit(self, batch):
        with self.db:
            for key, value in batch.items():
                self.write(key, value)

    def write(self, key, value):
        if value is None:
            self.db.execute("DELETE FROM pairs WHERE key = ?", (key,))
        else:
            self.db.execute("REPLACE INTO pairs VALUES (?, ?)", (key, value))

    def close(self):
        self.db.close()


class Unordered(TableStore):
    QUERY = TableStore.QUERY.replace("BY key", "BY rowid")


class IncludesStop(TableStore):
    QUERY = TableStore.QUERY.replace("key < ?", "key <= ?")


class ExcludesStart(TableStore):
    QUERY = TableStore.QUERY.replace("key >= ?", "key > ?")


class ReadsOnePage(TableStore):
    QUERY = f"{TableStore.QUERY} LIMIT 10000"


class ReturnsText(TableStore):
    QUERY = TableStore.QUERY.replace("SELECT key", "SELECT CAST(key AS TEXT)")


class TruncatesValues(TableStore):
    def write(self, key, value):
        super().write(key, value and value[: 2**20])


class DeletesEmptyValues(TableStore):
    def write(self, key, value):
        super().write(key, value or None)


class IgnoresDeletes(TableStore):
    def write(self, key, value):
        if value is not None:
            super().write(key, value)


class BoundToAThread(TableStore):
    SAME_THREAD = True


class NotAtomic(TableStore):
    def write(self, key, value):
        super().write(key, value)
        self.db.commit()


class NotAtomicAfterCopying(NotAtomic):
    def commit(self, batch):
        super().commit(dict(batch))


class SwallowsErrors(TableStore):
    def commit(self, batch):
        try:
            super().commit(batch)
        except OSError:
            return


class BuffersUntilClosed(TableStore):
    def commit(self, batch):
        for key, value in batch.items():
            self.write(key, value)

    def close(self):
        self.db.commit()
        super().close()


class LagsByOneCommit(BuffersUntilClosed):
    def commit(self, batch):
        self.db.commit()
        super().commit(batch)


class InMemory(TableStore):
    def __init__(self, config):
        config.options["path"] = ":memory:"
        super().__init__(config)


def run(store, test: str) -> None:
    contract = StoreContract()
    contract.store = store
    getattr(contract, f"test_{test}")()


@pytest.mark.parametrize(
    ("store", "test", "message"),
    mostly_deep(
        mostly_slow(
            [
                (Unordered, "keys_are_read_in_bytewise_order", "bytewise order"),
                (IncludesStop, "a_range_includes_its_start_and_excludes_its_stop", "start <= key < stop"),
                (ExcludesStart, "a_range_includes_its_start_and_excludes_its_stop", "start <= key < stop"),
                (ReadsOnePage, "a_large_batch_is_stored_completely", "at index 10000, got None"),
                (ReturnsText, "a_commit_inserts_replaces_and_deletes", "must return bytes, got str"),
                (TruncatesValues, "values_are_stored_unchanged", "largest"),
                (DeletesEmptyValues, "values_are_stored_unchanged", "empty"),
                (IgnoresDeletes, "a_commit_inserts_replaces_and_deletes", "delete those set to None"),
                (NotAtomic, "a_failed_commit_raises_and_is_atomic", "must be atomic"),
                (NotAtomic, "a_kill_halfway_through_a_batch_leaves_none_of_it", "must be atomic"),
                (NotAtomicAfterCopying, "a_kill_at_any_moment_leaves_a_whole_batch", "must be atomic"),
                (SwallowsErrors, "a_failed_commit_raises_and_is_atomic", "must raise"),
                (BuffersUntilClosed, "a_commit_survives_a_kill_as_soon_as_it_returns", "kill -9 lost it"),
                (BuffersUntilClosed, "a_kill_at_any_moment_leaves_a_whole_batch", "must be durable"),
                (LagsByOneCommit, "a_commit_survives_a_kill_as_soon_as_it_returns", "kill -9 lost it"),
                (InMemory, "commits_survive_reopening", "reopening"),
                (
                    lambda config: 1 / 0,
                    "a_commit_survives_a_kill_as_soon_as_it_returns",
                    "(?s)child process: .*ZeroDivision",
                ),
            ]
        ),
        keep=7,
    ),
)
def test_a_broken_store_is_caught(store, test: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        run(store, test)


def test_a_store_that_is_bound_to_a_thread_is_caught() -> None:
    with pytest.raises(sqlite3.ProgrammingError, match="same thread"):
        run(BoundToAThread, "calls_may_come_from_different_threads")


@pytest.mark.deep
def test_check_store_lists_every_failed_test() -> None:
    with pytest.raises(AssertionError, match="the store breaks the contract") as error:
        check_store(DeletesEmptyValues)
    assert [line.split(":")[0] for line in str(error.value).splitlines()[1:]] == ["- test_values_are_stored_unchanged"]


@pytest.mark.deep
def test_a_correct_store_passes_under_unittest_and_keeps_its_own_data(tmp_path) -> None:
    def open_shared(config):
        config.options["path"] = tmp_path / "shared.db"
        return TableStore(config)

    class Case(StoreContract, unittest.TestCase):
        store = open_shared

    shared = open_shared(StoreConfig(tmp_path, {}))
    shared.commit({b"lessor/control/format": b"1"})
    result = unittest.defaultTestLoader.loadTestsFromTestCase(Case).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (12, [], [])
    assert shared.read(b"", b"\xff") == [(b"lessor/control/format", b"1")]
    shared.close()


@pytest.mark.parametrize("store", [None, "postgresql://h/db", "no-such-store", lambda config: None])
def test_something_that_is_not_a_store_is_reported_at_once(store) -> None:
    with pytest.raises(BadRequest):
        check_store(store)
