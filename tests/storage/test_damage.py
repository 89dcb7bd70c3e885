"""Damaged files: a load returns exactly what was written, or it raises `Corrupt`, never another error.

There is one unavoidable exception: damage to the end of a write-ahead log looks like a torn write. `LESSOR_DAMAGES=400`
sets how often each file is damaged.
"""

import itertools
import os
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lessor.core.errors import Corrupt
from lessor.core.wire.messages import WritePeerPositions
from lessor.storage.database import Owner
from lessor.storage.directory import DataDirectory
from lessor.storage.journal import Journal, JournalContents
from lessor.storage.lease_tables import LeaseTables
from lessor.storage.sqlite import SqliteStore

from .histories import ALICE, LeaseHistory, ModelJournal, journal_writes, vote
from .processes import crash_copy

pytestmark = pytest.mark.deep

Damage = Callable[[random.Random, bytearray], str]
TRIALS_PER_FILE = int(os.environ.get("LESSOR_DAMAGES", "15"))


def flip_byte(rng: random.Random, data: bytearray) -> str:
    offset, mask = rng.randrange(len(data)), rng.randint(1, 255)
    while data[offset] == 0 and rng.random() < 0.9:  # try to avoid empty space, where damage has no effect
        offset = rng.randrange(len(data))
    data[offset] ^= mask
    return f"byte {offset} ^= {mask}"


def flip_bit_in_first_page(rng: random.Random, data: bytearray) -> str:
    offset, mask = rng.randrange(min(4096, len(data))), 1 << rng.randrange(8)
    data[offset] ^= mask
    return f"byte {offset} ^= {mask}"


def zero_sector(rng: random.Random, data: bytearray) -> str:
    offset = rng.randrange(len(data) // 512) * 512
    data[offset : offset + 512] = bytes(512)
    return f"sector at {offset} zeroed"


def swap_two_pages(rng: random.Random, data: bytearray) -> str:
    first, second = (rng.randrange(len(data) // 4096) * 4096 for _ in range(2))
    data[first : first + 4096], data[second : second + 4096] = data[second : second + 4096], data[first : first + 4096]
    return f"pages at {first} and {second} swapped"


def truncate_file(rng: random.Random, data: bytearray) -> str:
    length = rng.randrange(len(data))
    del data[length:]
    return f"cut to {length} bytes"


DAMAGES = [flip_byte, flip_bit_in_first_page, zero_sector, swap_two_pages, truncate_file]


def damaged_copies(
    original: Path, target: Path, name: str, rng: random.Random, damage: Damage, detected: list[str]
) -> Iterator[tuple[Path, str]]:
    """Yield copies of a data directory in which one file is damaged, each with a description of the damage.

    Damage to empty or free space has no effect, so copies continue until the caller has `detected` some damage.
    """
    intact = (original / name).read_bytes()
    for number in range(TRIALS_PER_FILE + 1_000):
        if number >= TRIALS_PER_FILE and detected:
            return
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(original, target)
        data = bytearray(intact)
        description = damage(rng, data)
        if data != intact:
            (target / name).write_bytes(data)
            yield target, f"{name}: {description}"
    pytest.fail("the damage never mattered")


def read_journal(path: Path, owner: Owner) -> JournalContents | Corrupt:
    try:
        with Journal(SqliteStore(path), owner) as journal:
            return journal.load()
    except Corrupt as error:
        return error


def read_leases(path: Path, owner: Owner) -> bytes | Corrupt:
    try:
        with LeaseTables(SqliteStore(path), owner) as tables:
            return tables.load().snapshot()
    except Corrupt as error:
        return error


def has_remedy(error: Corrupt, path: Path) -> bool:
    return str(path) in str(error) and "replace node 1" in str(error)


@pytest.mark.parametrize("crashed", [False, True], ids=["closed", "crashed"])
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_journal_is_detected(tmp_path: Path, rng: random.Random, damage: Damage, *, crashed: bool) -> None:
    model = ModelJournal()
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        owner = directory._owner
        with directory.open_journal() as journal:
            for writes in itertools.islice(journal_writes(rng), 60):
                journal.commit(writes)
                model.commit(writes)
            if crashed:  # part of the journal is in the database, and all of it in the log
                journal._database.checkpoint()
                crash_copy(directory.path, tmp_path / "original")
    if not crashed:
        crash_copy(tmp_path / "data", tmp_path / "original")
    # a complete write-ahead log repairs any damage to the database
    detected = ["by the log"] if crashed else []
    for path, description in damaged_copies(
        tmp_path / "original", tmp_path / "copy", "journal.db", rng, damage, detected
    ):
        result = read_journal(path, owner)
        if isinstance(result, Corrupt):
            detected.append(description)
            assert has_remedy(result, path / "journal.db")
            assert isinstance(read_journal(path, owner), Corrupt), f"{description}: not detected on the second attempt"
        else:
            assert result == model.load(), description


@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_lease_tables_are_detected(tmp_path: Path, rng: random.Random, damage: Damage) -> None:
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        owner = directory._owner
        with directory.open_lease_tables() as tables:
            history = LeaseHistory(rng, tables.load())
            for _ in range(6):
                history.apply_some(60)
                tables.save(history.state)
    snapshot = history.state.snapshot()
    detected: list[str] = []
    for path, description in damaged_copies(tmp_path / "data", tmp_path / "copy", "leases.db", rng, damage, detected):
        result = read_leases(path, owner)
        if isinstance(result, Corrupt):
            detected.append(description)
            assert has_remedy(result, path / "leases.db")
        else:
            assert result == snapshot, description


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_roster_is_detected(tmp_path: Path, rng: random.Random, damage: Damage) -> None:
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        incarnation = directory.incarnation
        directory.record(2, 5)
    detected: list[str] = []
    for path, description in damaged_copies(tmp_path / "data", tmp_path / "copy", "node.db", rng, damage, detected):
        try:
            with DataDirectory(path, ALICE) as directory:
                assert (directory.incarnation, directory.roster.get(2)) == (incarnation, 5), description
        except Corrupt:
            detected.append(description)


# Damage to the last transaction looks like a torn write. The same can be true if the commit frame before it is lost, or
# if a byte in that frame is wrong and its header lies in two sectors. After a truncation, nothing shows what was there.
MAX_LOST_COMMITS: dict[Damage, int] = {flip_byte: 2, zero_sector: 2, swap_two_pages: 2, truncate_file: 10_000}


@pytest.mark.parametrize("damage", MAX_LOST_COMMITS)
def test_a_write_ahead_log_that_lost_acknowledged_commits_is_detected(
    tmp_path: Path, rng: random.Random, damage: Damage
) -> None:
    """P2: SQLite silently drops all frames after the damage."""
    states = [ModelJournal().load()]
    model = ModelJournal()
    with DataDirectory(tmp_path / "data", ALICE) as directory:
        owner = directory._owner
        with directory.open_journal() as journal:
            for writes in itertools.islice(journal_writes(rng), 60):
                journal.commit(writes)
                model.commit(writes)
                if writes:
                    states.append(model.load())
            crash_copy(directory.path, tmp_path / "original")
    detected = ["not wanted"] if damage is truncate_file else []
    name = "journal.db-wal"
    for path, description in damaged_copies(tmp_path / "original", tmp_path / "copy", name, rng, damage, detected):
        result = read_journal(path, owner)
        if isinstance(result, Corrupt):
            detected.append(description)
            assert has_remedy(result, path / "journal.db")
            assert isinstance(read_journal(path, owner), Corrupt), f"{description}: not detected on the second attempt"
        else:
            lost = min(number for number, state in enumerate(reversed(states)) if state == result)
            assert lost <= MAX_LOST_COMMITS[damage], f"{description}: {lost} commits are gone"


def test_a_write_ahead_log_with_old_frames_at_its_end_is_valid(tmp_path: Path, rng: random.Random) -> None:
    """SQLite overwrites the log from its start, so older frames can remain at the end. That is not corruption."""
    history = journal_writes(rng)
    model = ModelJournal()
    with DataDirectory(tmp_path / "data", ALICE) as directory, directory.open_journal() as journal:
        for number in range(200):
            writes = next(history)
            journal.commit(writes)
            model.commit(writes)
            if number % 50 == 0:
                journal._database.checkpoint()
            if number % 10 == 0:
                crash_copy(directory.path, tmp_path / f"copy{number}")
                assert read_journal(tmp_path / f"copy{number}", directory._owner) == model.load()


def test_a_commit_torn_by_a_power_failure_is_not_corruption(tmp_path: Path, rng: random.Random) -> None:
    """Any sectors of an unacknowledged commit can have reached the disk. The node starts as if none had."""
    history = (writes for writes in journal_writes(rng) if writes)
    log = "journal.db-wal"
    model = ModelJournal()
    discarded = 0
    with DataDirectory(tmp_path / "data", ALICE) as directory, directory.open_journal() as journal:
        journal.commit([WritePeerPositions(())])  # its migration runs in separate transactions, which are synced before
        for number in range(4 * TRIALS_PER_FILE):
            if rng.random() < 0.1:
                journal._database.checkpoint()  # the next commit writes from the start of the log
            before, state_before = crash_copy(directory.path, tmp_path / f"before{number}"), model.load()
            writes = [write for _ in range(rng.choice((1, 1, 8))) for write in next(history)]
            if number % 60 >= 58:  # more than SQLite's page cache can hold until the commit
                writes += [vote(1_000_000 + index, entry=rng.randbytes(300_000)) for index in range(12)]
            journal.commit(writes)
            model.commit(writes)
            old, new = (before / log).read_bytes(), (directory.path / log).read_bytes()
            torn = bytearray(new)
            for sector in range(512, len(new), 512):  # the first sector holds the header, which is synced separately
                if rng.random() < 0.3:
                    torn[sector : sector + 512] = old[sector : sector + 512].ljust(512, b"\0")
            (before / log).write_bytes(torn[: len(new)])
            result = read_journal(before, directory._owner)
            assert result in (state_before, model.load()), f"commit {number}"
            discarded += result == state_before
            shutil.rmtree(before)
    assert discarded, "no commit was ever cut short"
