"""SQLite's "unable to open database file" can be transient, or can need operator intervention."""

import errno
import os
import sqlite3
from pathlib import Path

import pytest

from lessor.storage import failures
from lessor.storage.failures import StorageFailed, StorageForbidden, translate_sqlite_error


def cantopen_error(path: Path) -> Exception:
    error = sqlite3.OperationalError("unable to open database file")
    error.sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    return translate_sqlite_error(error, path, 1, "open", reading=True)


@pytest.mark.parametrize(
    ("code", "error_class", "fragment"),
    [
        (errno.ENOSPC, StorageFailed, "the disk is full"),
        (errno.EDQUOT, StorageFailed, "quota"),
        (errno.EMFILE, StorageFailed, "open file limit"),
        (errno.EACCES, StorageForbidden, "grant the node's user"),
    ],
)
def test_the_real_cause_is_named(
    code: int, error_class: type, fragment: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "_probe_directory", lambda _: OSError(code, os.strerror(code)))
    error = cantopen_error(tmp_path / "node.db")
    assert type(error) is error_class
    assert fragment in str(error)


def test_a_transient_cause_allows_a_restart_but_an_obstructing_directory_does_not(tmp_path: Path) -> None:
    (tmp_path / "node.db").touch()
    assert type(cantopen_error(tmp_path / "node.db")) is StorageFailed
    assert [path.name for path in tmp_path.iterdir()] == ["node.db"]
    (tmp_path / "node.db-wal").mkdir()
    assert type(cantopen_error(tmp_path / "node.db")) is StorageForbidden
