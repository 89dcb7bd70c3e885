"""The directories of a restored cluster hold the same state. Each is durable, private and tied to its own node."""

import errno
import os
import random
import sqlite3
import stat
from contextlib import closing
from pathlib import Path
from typing import NoReturn

import pytest

from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.storage import new_cluster
from lessor.storage.directory import DATABASE_FILES, DataDirectory, Identity
from lessor.storage.failures import StorageFailed
from lessor.storage.write_ahead_log import is_unopened

from ..support.model.history_generator import HistoryGenerator
from ..support.tiers import mostly_slow

MEMBERS = {node: f"tcp://h{node}:7411" for node in (1, 2, 3)}


def create(root: Path, state: StateMachine) -> dict[int, Path]:
    (root / "new").mkdir()
    return new_cluster.create_directories(root / "new", root / "staging", "lessor", MEMBERS, state)


def dump(path: Path) -> set[str]:
    with closing(sqlite3.connect(path)) as connection:
        return set(connection.iterdump())


@pytest.mark.parametrize("version", mostly_slow([versions.LATEST, versions.INSPECTION]))
def test_the_lease_tables_differ_only_in_their_owner(tmp_path: Path, rng: random.Random, version: int) -> None:
    state = StateMachine()
    for entry in HistoryGenerator(rng.randrange(1000), version).generate(30):
        state.apply(state.applied_upto + 1, entry)
    paths = create(tmp_path, state)
    for node, path in paths.items():
        assert {file.name for file in path.iterdir()} == {"lock", *DATABASE_FILES}
        assert is_unopened(path / "leases.db")
        assert len(dump(path / "leases.db") - dump(paths[1] / "leases.db")) == (node != 1)
    for node, path in paths.items():
        with DataDirectory(path, Identity("lessor", node, (1, 2, 3))) as opened, opened.open_lease_tables() as tables:
            assert tables.load().snapshot() == state.snapshot()


@pytest.mark.slow
def test_every_file_is_private_whatever_the_umask(tmp_path: Path) -> None:
    previous = os.umask(0)
    try:
        paths = create(tmp_path, StateMachine())
    finally:
        os.umask(previous)
    assert {stat.S_IMODE(file.stat().st_mode) for path in paths.values() for file in path.iterdir()} == {0o600}


@pytest.mark.slow
def test_the_copies_and_their_final_names_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: dict[int, int] = {}
    listings: list[list[str]] = []
    monkeypatch.setattr(new_cluster, "sync_file", lambda fd: sizes.update({os.fstat(fd).st_ino: os.fstat(fd).st_size}))
    monkeypatch.setattr(new_cluster, "sync_directory", lambda path: listings.append(sorted(os.listdir(path))))  # noqa: PTH208
    _, *copies = [(path / "leases.db").stat() for path in create(tmp_path, StateMachine()).values()]
    assert sizes == {copy.st_ino: copy.st_size for copy in copies}
    assert listings == [["node1", "node2", "node3"]]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["shutil.copyfileobj", "sync_file"])
def test_a_full_disk_during_a_copy_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    def no_space(*_: object) -> NoReturn:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(f"lessor.storage.new_cluster.{step}", no_space)
    with pytest.raises(StorageFailed, match=os.strerror(errno.ENOSPC)):
        create(tmp_path, StateMachine())
    assert not list((tmp_path / "new").iterdir())
