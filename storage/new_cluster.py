"""Creates the data directories for a new cluster whose nodes all start from the same state."""

import shutil
import sqlite3
from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path

from ..core.errors import BadRequest
from ..core.paxos.bootstrap import initial_members
from ..core.state.machine import StateMachine
from ..core.wire.messages import Truncate
from .directory import DATABASE_FILES, DataDirectory, Identity
from .failures import translate_sqlite_error


def create_directories(
    target: Path, staging: Path, cluster: str, members: Mapping[int, str], state: StateMachine
) -> dict[int, Path]:
    """Create a data directory under `target` for each member, and return the paths by node ID.

    `members` maps node IDs to endpoints. The members are recorded in `state` together with the new directories'
    incarnations, so that peers reject a node that is accidentally started with an empty directory. The directories are
    built in `staging` and moved into place once all of them are complete.

    Raises:
        BadRequest: one of the directories already exists.
        StorageFailed, OSError: writing failed; nothing is left in `target`.
    """
    node_ids = tuple(sorted(members))
    paths = {node: target / f"node{node}" for node in node_ids}
    for path in paths.values():
        if path.exists() or path.is_symlink():
            raise BadRequest(f"{path} already exists; choose another directory with --into")
    with ExitStack() as stack:
        directories = {
            node: stack.enter_context(DataDirectory(staging / path.name, Identity(cluster, node, node_ids), joins=True))
            for node, path in paths.items()
        }
        incarnations = {node: directory.incarnation for node, directory in directories.items()}
        state.header.members = initial_members(members, incarnations)
        for directory in directories.values():
            with directory.open_lease_tables() as tables:
                tables.replace(state)
            with directory.open_journal() as journal:
                journal.commit([Truncate(state.applied_upto)])
    for node, directory in directories.items():
        for name in DATABASE_FILES:
            _disable_wal(directory.path / name, node)
    try:
        for path in paths.values():
            (staging / path.name).rename(path)
    except BaseException:  # all or nothing: a partial cluster must not be able to start
        for path in paths.values():
            if not (staging / path.name).exists():
                shutil.rmtree(path, ignore_errors=True)
        raise
    return paths


def _disable_wal(path: Path, node: int) -> None:
    """Switch a database to rollback mode, so that its node can tell that any write-ahead log next to it is stale."""
    try:
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("PRAGMA fullfsync = ON")
            connection.execute("PRAGMA journal_mode = DELETE").fetchone()
    except sqlite3.Error as error:
        raise translate_sqlite_error(error, path, node, "write to", reading=False) from error
