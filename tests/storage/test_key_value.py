"""The key-value backend: its format, and what it does with a store that is damaged, foreign, shared or failing.

Tests marked `on_each_store` cover the behavior shared with SQLite.
"""

import random
import shutil
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.errors import Corrupt, ForeignDatabase
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX, dumps, loads
from lessor.core.wire.events import Event, encode_events
from lessor.core.wire.messages import Truncate, WritePromise
from lessor.storage import event_table, store_connection
from lessor.storage.database import append_checksum
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed
from lessor.storage.postgresql_url import PostgresqlUrl
from lessor.storage.store_spec import CustomStore
from lessor.store import VALUE_BYTES_MAX

from ..support.model.history_generator import HistoryGenerator
from ..support.tiers import mostly_slow
from .histories import ALICE, vote
from .lease_tables import replay
from .stores import MemoryStore

BOB = Identity("lessor", 2, (1, 2, 3))
HISTORY = tuple(
    b"lessor/leases/%s/" % name
    for name in (b"events", b"archive", b"archive_head", b"intervals", b"notable_intervals", b"clock_samples")
)
"""The state does not depend on these tables, so damage to them only shortens the history."""
WRITER = b"lessor/control/writer"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def store(path: Path) -> MemoryStore:
    """The store of the stopped node in `path`, with three votes and some lease state."""
    store = MemoryStore()
    with DataDirectory(path, ALICE, store=store.open) as directory:
        with directory.open_journal() as journal:
            journal.commit([WritePromise(Ballot(1, 1)), vote(1), vote(2), vote(3)])
        with directory.open_lease_tables() as tables:
            state = tables.load()
            replay(state, HistoryGenerator(3, versions.LATEST).generate(40))
            tables.save(state)
    return store


def load(path: Path, store: MemoryStore, identity: Identity = ALICE) -> tuple[list[int], StateMachine]:
    """Return the slots in the journal, and the lease state."""
    with (
        DataDirectory(path, identity, store=store.open) as directory,
        directory.open_journal() as journal,
        directory.open_lease_tables() as tables,
    ):
        return [vote.slot for vote in journal.load().votes], tables.load()


def commit(path: Path, store: MemoryStore, *writes: object) -> None:
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        journal.commit(writes)


def expect_refusal(path: Path, store: MemoryStore, message: str, identity: Identity = ALICE) -> None:
    """The node must not start, must not write to the store, and must close it."""
    commits = store.commits
    with pytest.raises(ForeignDatabase, match=message):
        load(path, store, identity)
    assert (store.commits, store.open_count) == (commits, 0)


# --- the format ------------------------------------------------------------------------------------------------------


def test_the_layout_of_format_1(path: Path, store: MemoryStore) -> None:
    """If this fails, existing stores may no longer open."""
    assert [key.decode() for key in sorted(store.data) if not key.startswith(b"lessor/leases/")] == [
        "lessor/control/format",
        "lessor/control/journal",
        "lessor/control/leases",
        "lessor/control/writer",
        "lessor/journal/meta/0000000000000001",
        "lessor/journal/state/0000000000000001",
        "lessor/journal/votes/0000000000000001",
        "lessor/journal/votes/0000000000000002",
        "lessor/journal/votes/0000000000000003",
        "lessor/journal/witness/0000000000000001",
    ]
    assert store.data[b"lessor/control/format"] == b"1"
    assert loads(store.data[b"lessor/control/journal"])[:3] == [3, store.data[WRITER], "m000_meta m001_votes"]
    assert loads(store.data[b"lessor/journal/votes/0000000000000002"])[:4] == [2, 1, 1, b"entry"]
    assert store.config.directory == path / "store"
    assert sorted(file.name for file in path.iterdir()) == ["commits", "lock", "node.db", "store", "store.name"]
    assert [file.name for file in path.iterdir() if file.stat().st_mode & 0o077] == []


def test_other_keys_in_the_store_are_left_alone(path: Path) -> None:
    store = MemoryStore()
    store.data |= (others := {b"a": b"1", b"lessor": b"2", b"lessor-test/x": b"3", b"z": b"4"})
    commit(path, store, vote(1), vote(2), Truncate(1))
    assert load(path, store)[0] == [2]
    assert others.items() <= store.data.items()


def test_the_largest_row_fits_in_a_value() -> None:
    paths = [("x" * (limits.CLAIM_PATHS_BYTES_MAX // limits.RESOURCES_PER_CLAIM_MAX),)] * limits.RESOURCES_PER_CLAIM_MAX
    name, text = "x" * limits.HOLDER_BYTES_MAX, "x" * limits.DETAIL_BYTES_MAX
    event = Event(*[INT_MAX] * 3, "x" * 32, name, paths[0], *[INT_MAX] * 3, name, INT_MAX, tuple(paths), text)
    assert 1.5 * len(encode_events([event] * event_table.EVENTS_PER_ROW)) < VALUE_BYTES_MAX


def test_a_newer_format_is_refused(path: Path, store: MemoryStore, tmp_path: Path) -> None:
    store.data[b"lessor/control/format"] = b"2"
    expect_refusal(path, store, "has format 2, but this release of lessor supports only 1")
    expect_refusal(tmp_path / "new", store, "has format 2")


def test_a_newer_schema_is_refused(path: Path, store: MemoryStore) -> None:
    number, writer, migrations, _ = loads(store.data[b"lessor/control/leases"])
    store.data[b"lessor/control/leases"] = dumps(append_checksum((number, writer, f"{migrations} m999_future")))
    with pytest.raises(ForeignDatabase, match=r"the lease state in the store .* was written by a newer one"):
        load(path, store)


# --- damage ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("damage", mostly_slow(["flip", "truncate", "delete", "misplace"]))
def test_damage_to_any_value_is_detected(path: Path, store: MemoryStore, damage: str, rng: random.Random) -> None:
    intact, marks = dict(store.data), (path / "commits").read_bytes()
    keys = [key for key in intact if key != WRITER and not key.startswith(HISTORY)]
    assert len(keys) > 12
    for key in keys:
        store.data, value = dict(intact), bytearray(intact[key])
        if damage == "flip":
            value[-1 if key.endswith(b"format") else rng.randrange(len(value))] ^= 1
            store.data[key] = bytes(value)
        elif damage == "truncate":
            store.data[key] = bytes(value[:-1])
        elif damage == "delete":
            del store.data[key]
        else:
            store.data[key[:-1] + b"_"] = store.data.pop(key)
        with pytest.raises((Corrupt, ForeignDatabase), match="replace node 1"):
            load(path, store)
    assert (path / "commits").read_bytes() == marks


def test_a_commit_that_was_applied_in_part_is_detected(path: Path, store: MemoryStore) -> None:
    before = dict(store.data)
    commit(path, store, WritePromise(Ballot(2, 1)), vote(3, Ballot(2, 1)), vote(4), Truncate(1))
    after = dict(store.data)
    changed = [key for key in before | after if before.get(key) != after.get(key) and key != WRITER]
    assert len(changed) == 5
    for lost in changed:
        store.data = {key: value for key, value in (after | {lost: before.get(lost)}).items() if value is not None}
        with pytest.raises((Corrupt, ForeignDatabase), match="replace node 1"):
            load(path, store)


def test_damaged_events_do_not_stop_the_node(path: Path, store: MemoryStore) -> None:
    _, intact = load(path, store)
    assert intact.history.after(0)
    store.data |= {key: b"\xff" for key in store.data if key.startswith(HISTORY)}
    _, state = load(path, store)
    assert (state.snapshot(), state.history.after(0)) == (intact.snapshot(), [])


def test_an_emptied_or_different_store_is_refused(path: Path, store: MemoryStore) -> None:
    message = r"journal in the store .* is missing: .* created with \(.*MemoryStore.open\)\. Correct --store"
    expect_refusal(path, MemoryStore(), message)
    assert load(path, store)[0] == [1, 2, 3]


def test_a_store_that_was_rolled_back_is_refused(path: Path, store: MemoryStore) -> None:
    backup = dict(store.data)
    commit(path, store, WritePromise(Ballot(2, 1)))
    store.data = backup
    expect_refusal(path, store, "ends at commit 3, but node 1 has made commit 5: it was restored from a backup")


@pytest.mark.parametrize("name", ["node.db", "commits"])
def test_a_file_missing_from_the_directory_is_detected(path: Path, store: MemoryStore, name: str) -> None:
    (path / name).unlink()
    expect_refusal(path, store, f"{name} is missing")


@pytest.mark.parametrize("operation", ["commit", "probe"])
@pytest.mark.parametrize("emptied", [False, True])
def test_a_store_that_loses_data_stops_a_running_node(
    path: Path, store: MemoryStore, operation: str, *, emptied: bool
) -> None:
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        older = {} if emptied else dict(store.data)
        journal.commit([vote(4)])
        store.data = dict(older)
        with pytest.raises(ForeignDatabase, match="changed while node 1 was using it"):
            journal.commit([vote(5)]) if operation == "commit" else journal.probe()
    assert store.data == older


# --- ownership -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("identity", [ALICE, BOB])
def test_a_store_serves_one_data_directory(path: Path, store: MemoryStore, tmp_path: Path, identity: Identity) -> None:
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        with pytest.raises(ForeignDatabase, match="belongs to another node"):
            load(tmp_path / "other", store, identity)
        journal.commit([vote(4)])  # the owner is not disturbed
    assert load(tmp_path / "other", MemoryStore(), identity)[0] == []


def test_a_new_node_does_not_overwrite_rows_that_have_no_owner(store: MemoryStore, tmp_path: Path) -> None:
    del store.data[b"lessor/journal/meta/0000000000000001"]
    expect_refusal(tmp_path / "other", store, "already exists")


@pytest.mark.parametrize(
    ("identity", "message"),
    [
        (BOB, "belongs to node 1 of cluster 'lessor', but this is node 2 .*; point --store at another store"),
        (Identity("other", 1, (1, 2, 3)), "but this is node 1 of cluster 'other'"),
        (ALICE, "belongs to another data directory"),
    ],
)
def test_stores_cannot_be_swapped(store: MemoryStore, tmp_path: Path, identity: Identity, message: str) -> None:
    load(tmp_path / "other", MemoryStore(), identity)
    expect_refusal(tmp_path / "other", store, message, identity)


@pytest.mark.parametrize("other", [None, PostgresqlUrl.parse("postgresql:///unused")])
def test_a_directory_cannot_leave_its_store(path: Path, other: PostgresqlUrl | None) -> None:
    DataDirectory(path, ALICE, store=CustomStore("mine", {"password": "hunter2"}, MemoryStore().open)).close()
    with pytest.raises(ForeignDatabase, match=r"in the key-value store mine\?password=\*\*\*; pass that store in"):
        DataDirectory(path, ALICE, store=other)


def test_a_directory_cannot_move_to_a_store(path: Path, tmp_path: Path) -> None:
    DataDirectory(path, ALICE).close()
    expect_refusal(path, MemoryStore(), "already contains a journal, which cannot be moved to --store")
    (tmp_path / "commits").touch()
    shutil.rmtree(path)
    expect_refusal(tmp_path, MemoryStore(), "in a PostgreSQL database")


# --- two processes on one store --------------------------------------------------------------------------------------


def before_next_commit(store: MemoryStore, action: Callable[[], object]) -> None:
    def commit(batch: dict[bytes, bytes | None]) -> None:
        del store.commit
        action()
        store.commit(batch)

    store.commit = commit


def test_a_process_stops_writing_once_a_copy_of_its_directory_takes_over(
    path: Path, store: MemoryStore, tmp_path: Path
) -> None:
    copy = shutil.copytree(path, tmp_path / "copy")
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        journal.commit([vote(4)])
        assert load(copy, store)[0] == [1, 2, 3, 4]
        with pytest.raises(ForeignDatabase, match="another process took it over"):
            journal.commit([vote(5)])
    assert load(copy, store)[0] == [1, 2, 3, 4]


def test_a_commit_that_the_successor_has_missed_is_not_acknowledged(
    path: Path, store: MemoryStore, tmp_path: Path
) -> None:
    """P2: otherwise two processes would make different promises as the same node."""
    copy = shutil.copytree(path, tmp_path / "copy")
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        before_next_commit(store, lambda: load(copy, store))
        with pytest.raises(ForeignDatabase, match="another process took it over"):
            journal.commit([WritePromise(Ballot(2, 1))])


def test_a_commit_just_before_a_takeover_is_seen(path: Path, store: MemoryStore, tmp_path: Path) -> None:
    copy = shutil.copytree(path, tmp_path / "copy")
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        before_next_commit(store, lambda: journal.commit([vote(4)]))
        commit(copy, store, vote(5))
    assert load(copy, store)[0] == [1, 2, 3, 4, 5]


def test_a_late_commit_that_overwrites_the_successors_is_detected(
    path: Path, store: MemoryStore, tmp_path: Path
) -> None:
    """P2: the successor has acknowledged its promise, so it must not restart without it."""
    copy = shutil.copytree(path, tmp_path / "copy")
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        journal.commit([vote(4)])
        before_next_commit(store, lambda: commit(copy, store, WritePromise(Ballot(9, 1))))
        with pytest.raises(ForeignDatabase):
            journal.commit([WritePromise(Ballot(2, 1))])
    expect_refusal(copy, store, "the node's promises are lost")


def test_only_one_of_two_new_nodes_gets_a_shared_store(path: Path, tmp_path: Path) -> None:
    store = MemoryStore()
    before_next_commit(store, lambda: load(tmp_path / "other", store, BOB))
    with pytest.raises(ForeignDatabase, match="belongs to another node"):
        load(path, store)
    assert load(tmp_path / "other", store, BOB)[0] == []


# --- failures --------------------------------------------------------------------------------------------------------


def fail(*_: object) -> None:
    raise OSError("the disk is on fire")


@pytest.mark.parametrize("error", [OSError("the disk is on fire"), SystemExit("the disk is on fire")])
def test_nothing_is_written_after_a_failed_commit(path: Path, store: MemoryStore, error: BaseException) -> None:
    def raise_error() -> None:
        raise error

    with (
        DataDirectory(path, ALICE, store=store.open) as directory,
        directory.open_journal() as journal,
        directory.open_lease_tables() as tables,
    ):
        state, commits = tables.load(), store.commits
        before_next_commit(store, raise_error)
        for write in (lambda: journal.commit([vote(4)]), lambda: journal.commit([vote(5)]), lambda: tables.save(state)):
            with pytest.raises(StorageFailed, match=r"cannot write to .* on fire \(test_key_value.py:\d+\); the outc"):
                write()
    assert (store.commits, store.open_count) == (commits, 0)
    assert load(path, store)[0] == [1, 2, 3]


def test_a_node_restarts_after_a_failed_commit_that_took_effect(path: Path, store: MemoryStore) -> None:
    with DataDirectory(path, ALICE, store=store.open) as directory, directory.open_journal() as journal:
        store.commit = lambda batch: fail(MemoryStore.commit(store, batch))
        with pytest.raises(StorageFailed):
            journal.commit([vote(4)])
    del store.commit
    assert load(path, store)[0] == [1, 2, 3, 4]


def test_an_interrupted_initialization_is_completed_by_the_next_start(tmp_path: Path) -> None:
    for allowed in count():
        store, path = MemoryStore(), tmp_path / str(allowed)
        store.commit = lambda batch, s=store, n=allowed: MemoryStore.commit(s, batch) if s.commits < n else fail()
        with suppress(StorageFailed):
            load(path, store)
            break
        del store.commit
        commit(path, store, vote(1))
        assert load(path, store)[0] == [1]
    assert allowed == 3


@pytest.mark.parametrize(
    ("distort", "message"),
    mostly_slow(
        [
            (lambda pairs: pairs[::-1], "returned keys out of order"),
            (lambda pairs: [*pairs, (b"zz", b"")], "returned a key outside the requested range"),
            (lambda pairs: [(key.decode(), value) for key, value in pairs], "a pair of str and bytes instead of bytes"),
            (lambda pairs: None, "cannot read the store .*: TypeError: 'NoneType' object is not iterable;"),
            (lambda pairs: [], "did not return what was just committed"),
        ]
    ),
)
def test_a_store_that_reads_incorrectly_is_refused(path: Path, distort: Callable[..., object], message: str) -> None:
    store = MemoryStore()
    store.read = lambda start, stop: distort(MemoryStore.read(store, start, stop))
    with pytest.raises(StorageFailed, match=message):
        load(path, store)
    DataDirectory(path, ALICE).close()  # the directory is not tied to the store


def test_a_traceback_does_not_reveal_an_option(path: Path) -> None:
    store, options = MemoryStore(), {"password": "hunter2"}

    def deny() -> None:
        raise PermissionError(f"wrong password {options['password']}")

    spec = CustomStore("mine", options, store.open)
    with DataDirectory(path, ALICE, store=spec) as directory, directory.open_journal() as journal:
        before_next_commit(store, deny)
        with pytest.raises(StorageFailed, match="wrong password <hidden value of password>") as error:
            journal.commit([vote(1)])
    assert "hunter2" not in "".join(traceback.format_exception(error.value))


def test_an_error_while_closing_is_logged(path: Path, store: MemoryStore, caplog: pytest.LogCaptureFixture) -> None:
    store.close = fail
    load(path, store)
    assert "the disk is on fire" in caplog.text
    assert load(path, store)[0] == [1, 2, 3]


def test_a_hung_store_gets_no_other_call_and_does_not_block_closing(
    path: Path, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_connection, "CLOSE_TIMEOUT_S", 0)
    hanging, released, errors = threading.Event(), threading.Event(), []

    def write() -> None:
        try:
            journal.commit([vote(4)])
        except StorageFailed as error:
            errors.append(str(error))

    with DataDirectory(path, ALICE, store=store.open) as directory:
        journal = directory.open_journal()
        before_next_commit(store, lambda: (hanging.set(), released.wait()))
        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        hanging.wait()
    assert store.open_count == 1
    released.set()
    writer.join()
    assert [error.endswith("it is closed") for error in errors] == [True]
