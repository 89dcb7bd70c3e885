"""Replaces a node's files with restored ones, so that a kill at any point leaves one complete set or says so.

The directory may be a mount point, so it cannot be renamed, and the files move one by one. `node.db` is the first to
leave and the last to arrive. Without it, a node refuses to start beside any of these subdirectories:

    .restore-new      the new files, until they have been checked and moved
    .restore-leaving  the previous files, while they are being moved aside
    .restore-left     the same, once all of them are there. Any others in the directory are then new

The next restore first undoes an unfinished one. Files that are not the node's, such as keys, stay where they are.
"""

import itertools
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ..platforms.fsync import sync_directory, sync_file
from .directory import DATABASE_FILES, PREVIOUS_PREFIX, REFUSAL_FILE, RESTORE_PREFIX, take_lock
from .file_modes import get_file_mode
from .sidecars import SIDECAR_SUFFIXES
from .store_files import COMMITS_FILE, NAME_FILE, STORE_DIRECTORY

NODE_FILES: Final = (
    *(name + suffix for name in DATABASE_FILES for suffix in ("", *SIDECAR_SUFFIXES)),
    *(REFUSAL_FILE, COMMITS_FILE, NAME_FILE, STORE_DIRECTORY),
)
"""Everything that belongs to one incarnation of a node, starting with `node.db`. A link's log stays with its target."""


class Replacement:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.staging = path / f"{RESTORE_PREFIX}new"
        self._leaving = path / f"{RESTORE_PREFIX}leaving"
        self._left = path / f"{RESTORE_PREFIX}left"

    @contextmanager
    def prepare(self) -> Iterator[None]:
        """Lock the directory, and provide an empty `staging`. Unless `commit` succeeds, the previous files remain.

        Raises:
            DirectoryInUse: a node, a backup or another restore has the directory open.
        """
        lock_fd = take_lock(self.path / "lock", "stop the server first")
        try:
            was_unfinished = self.staging.exists()
            self.staging.mkdir(mode=0o700, exist_ok=True)
            try:
                self._settle()
                for leftover in self.staging.iterdir():
                    _remove(leftover)
                yield
            finally:
                self._settle()
                if not was_unfinished or (self.path / "node.db").exists():  # or else a node could start empty
                    shutil.rmtree(self.staging)
        finally:
            os.close(lock_fd)

    def commit(self) -> Path | None:
        """Put the databases in `staging` into place. Return where the previous files are kept, if there were any."""
        for name in DATABASE_FILES:
            (self.staging / name).chmod(get_file_mode(self.path))
            with (self.staging / name).open("r+b") as file:
                sync_file(file.fileno())
        self._leaving.mkdir(mode=0o700)
        sync_directory(self.path)
        for name in NODE_FILES:
            _move(self.path / name, self._leaving / name)
        _move(self._leaving, self._left)
        for name in reversed(DATABASE_FILES):
            _move(self.staging / name, self.path / name)
        return self._keep_previous()

    def _settle(self) -> None:
        """Finish a `commit` whose last file has arrived, or undo any other. This can itself be interrupted."""
        if self._left.exists():
            if os.path.lexists(self.path / "node.db"):
                self._keep_previous()
                return
            for name in DATABASE_FILES:
                (self.path / name).unlink(missing_ok=True)
            sync_directory(self.path)
            _move(self._left, self._leaving)
        if self._leaving.exists():
            for name in reversed(NODE_FILES):
                _move(self._leaving / name, self.path / name)
            self._leaving.rmdir()

    def _keep_previous(self) -> Path | None:
        if not any(self._left.iterdir()):
            self._left.rmdir()
            return None
        name = PREVIOUS_PREFIX + time.strftime("%Y%m%d-%H%M%S", time.gmtime())
        paths = (self.path / (f"{name}-{number}" if number > 1 else name) for number in itertools.count(1))
        _move(self._left, previous := next(itertools.filterfalse(os.path.lexists, paths)))
        return previous


def _move(source: Path, target: Path) -> None:
    """Rename a file if it exists. The order of the moves must also hold after a power failure."""
    if os.path.lexists(source):
        source.rename(target)
        for directory in dict.fromkeys([target.parent, source.parent]):
            sync_directory(directory)


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
