"""SQLite's "unable to open database file" has causes that pass, and causes that need an operator."""

import errno
import os
import sqlite3
from pathlib import Path

import pytest

from lessor.storage import failures
from lessor.storage.failures import StorageFailed, StorageForbidden, failed


def cannot_open(path: Path) -> Exception:
    error = sqlite3.OperationalError("unable to open database file")
    error.sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    return failed(error, path, 1, "open", reading=True)


@pytest.mark.parametrize(
    ("number", "kind", "words"),
    [
        (errno.ENOSPC, StorageFailed, "the disk is full"),
        (errno.EDQUOT, StorageFailed, "quota"),
        (errno.EMFILE, StorageFailed, "limit on open files"),
        (errno.EACCES, StorageForbidden, "let the node's user"),
    ],
)
def test_the_real_cause_is_named(
    number: int, kind: type, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "_obstacle_to_creating", lambda _: OSError(number, os.strerror(number)))
    error = cannot_open(tmp_path / "node.db")
    assert type(error) is kind
    assert words in str(error)


def test_a_cause_that_has_passed_allows_a_restart_and_a_directory_in_the_way_does_not(tmp_path: Path) -> None:
    (tmp_path / "node.db").touch()
    assert type(cannot_open(tmp_path / "node.db")) is StorageFailed
    assert [path.name for path in tmp_path.iterdir()] == ["node.db"]
    (tmp_path / "node.db-wal").mkdir()
    assert type(cannot_open(tmp_path / "node.db")) is StorageForbidden
