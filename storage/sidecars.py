"""Finds the files that SQLite keeps beside a database, which may be a symbolic link to another disk."""

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

SIDECAR_SUFFIXES: Final = ("-wal", "-shm", "-journal")


def locate(path: Path) -> Path:
    """Return the file beside which SQLite keeps a database's other files. Except on Windows, it follows a link."""
    return Path(os.path.realpath(path)) if os.path.islink(path) and sys.platform != "win32" else path  # noqa: PTH114 - it never raises


def list_sidecars(path: Path) -> list[Path]:
    return [Path(f"{locate(path)}{suffix}") for suffix in SIDECAR_SUFFIXES]


def wal_path(path: Path) -> Path:
    return Path(f"{locate(path)}-wal")


def copy_database(path: Path, directory: Path) -> None:
    """Copy a closed database if it exists. After a crash, its latest commits are only in its log."""
    copy = directory / path.name
    for source, target in ((path, copy), (wal_path(path), wal_path(copy))):
        if source.exists():
            shutil.copyfile(source, target)


def find_stranded_log(path: Path) -> Path | None:
    """Return a log that has stayed beside a link when its database was moved. SQLite would ignore its commits."""
    log = Path(f"{path}-wal")
    with suppress(OSError):
        if log.stat().st_size and log.resolve() != wal_path(path).resolve():
            return log
    return None
