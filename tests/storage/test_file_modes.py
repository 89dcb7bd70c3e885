"""A node's files are readable only by their owner."""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.file_modes import restrict_to_owner


@pytest.fixture(autouse=True)
def _no_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def modes(directory: Path) -> dict[str, int]:
    return {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir()}


@pytest.mark.parametrize("when", ["before", "after"])
def test_a_database_and_its_log_are_private(when: str, tmp_path: Path) -> None:
    restrict_to_owner(tmp_path / "a.db", create=when == "before")
    assert (tmp_path / "a.db").exists() == (when == "before")
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (x)")
        if when == "after":
            restrict_to_owner(tmp_path / "a.db", create=True)
        assert modes(tmp_path) == dict.fromkeys(("a.db", "a.db-wal", "a.db-shm"), 0o600)


def test_files_are_private_in_a_preexisting_directory(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    for _ in ("new", "as an earlier release left them"):
        with DataDirectory(tmp_path, Identity("c", 1, (1,))) as data, data.open_journal(), data.open_lease_tables():
            assert set(modes(tmp_path).values()) == {0o600}
        for path in tmp_path.glob("*.db"):
            path.chmod(0o644)


def test_a_mode_that_cannot_be_changed_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    (tmp_path / "a.db").touch()
    monkeypatch.setattr(Path, "chmod", refuse)
    restrict_to_owner(tmp_path / "a.db", create=False)
    assert f"as its owner, run: chmod 600 {tmp_path / 'a.db'}" in caplog.text
