"""A node's data directory: its identity, process lock and roster of peers, and the checks for missing files.

The directory contains `lock`, `node.db`, `journal.db` and `leases.db`; the last two may be in another store instead.
Every database records the directory's incarnation, a random number chosen when the directory was created. This makes it
possible to detect a database that was lost or copied from another directory. It also reveals when a peer has lost its
directory and come back with an empty one, because that peer then has a new incarnation.
"""

import json
import logging
import os
import secrets
import shutil
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

import sqlite_utils

from ..core.errors import Corrupt, ForeignDatabase
from ..core.state.machine import StateMachine
from ..core.wire.codec import INT_MAX
from ..platforms.file_locks import try_lock
from ..platforms.fsync import sync_directory
from ..platforms.posix import register_at_fork
from .database import Owner, Store, Table, append_checksum, checksum, define_schema
from .failures import (
    ANOTHER_DIRECTORY,
    DirectoryInUse,
    StorageFailed,
    UnfinishedRestore,
    advise_replacing_first,
    data_loss_error,
    replacement_advice,
    translate_os_error,
)
from .file_modes import get_file_mode
from .journal import Journal
from .key_value import KeyValueBackend
from .lease_schema import SCHEMA as LEASE_SCHEMA
from .lease_tables import LeaseTables
from .postgresql_url import PostgresqlUrl
from .sidecars import wal_path
from .sqlite import SqliteDatabase, SqliteStore
from .store_files import COMMITS_FILE, describe_store_mismatch
from .store_spec import CustomStore, StoreSpec, resolve_store
from .write_ahead_log import has_stale_log, is_unopened

JOINED, CHANGED = "[]", "{}"
"""Sentinels that replace the member list if the node joined a running cluster or the membership has changed.
In both cases the membership comes from the lease state rather than from the command line."""

SCHEMA: Final = define_schema("node", irreplaceable=True)

CLUSTER: Final = Table("cluster", ("id", "members", "roster_sum"))
_ROSTER: Final = Table("roster", ("node", "incarnation"))

DATABASE_FILES: Final = ("node.db", "journal.db", "leases.db")

REFUSAL_FILE: Final = "refused"
"""Holds the reason why the node must not start again."""

RESTORE_PREFIX: Final = ".restore-"
"""Starts the names of the subdirectories that `replacement.py` works in."""

PREVIOUS_PREFIX: Final = "before-restore-"
"""Starts the names of the subdirectories that keep what a restore has replaced."""

_CHECK_PREFIX: Final = ".lessor-check-"

log = logging.getLogger(__name__)


@SCHEMA.migrations()
def m001_cluster(db: sqlite_utils.Database) -> None:
    """Create the tables for the member list and for the roster, which maps each known node to its incarnation."""
    cluster = {"id": int, "members": str, "roster_sum": int, "checksum": int}
    db.table("cluster").create(cluster, pk="id", not_null=cluster.keys() - {"id"})
    roster = {"node": int, "incarnation": int, "checksum": int}
    db.table("roster").create(roster, pk="node", not_null=roster.keys() - {"node"})


@dataclass(frozen=True, slots=True)
class Identity:
    """A node's cluster name, its own ID, and the IDs of all members including itself."""

    cluster: str
    node: int
    members: tuple[int, ...]


class DataDirectory:
    """An open data directory, locked against other processes until it is closed."""

    def __init__(
        self,
        path: Path | str,
        identity: Identity,
        *,
        joins: bool | Callable[[], bool] = False,
        store: StoreSpec | None = None,
        first_state: Callable[[int], StateMachine] | None = None,
        before_creating: Callable[[], None] = lambda: None,
    ) -> None:
        """Open the directory, creating it if necessary.

        Args:
            path: the location of the directory.
            identity: the node that must own it.
            joins: if True and the directory is new, the node does not vote until a log entry makes it a member.
                A function is asked only after `before_creating`.
            store: where to keep the journal and the lease state instead of SQLite: a string as for `--store`, or the
                factory of a key-value store.
            first_state: given the incarnation, returns the lease state that a new directory starts with instead of an
                empty one. All founders must get the same state.
            before_creating: called once if the directory has no state yet. If it raises, none is created.

        Raises:
            BadRequest: `store` is invalid or cannot be loaded.
            ForeignDatabase: the directory is in use by another process, belongs to another node, cluster or member
                list, was written by a newer release, or is missing a file. The message names the file and the remedy.
            Corrupt: `node.db` is corrupt.
            StorageFailed: the directory cannot be created, read or written.
        """
        self.path: Final = Path(path)
        self.identity: Final = identity
        self._is_joining = joins if callable(joins) else lambda: joins
        self._node_db = self.path / "node.db"
        self._lock_path = str(self.path / "lock")  # `check` runs after every commit, and `Path` is slow
        self._write_lock = threading.Lock()
        resolved_store = resolve_store(store)  # first, so that a typo leaves nothing behind
        try:
            check_for_unfinished_restore(self.path)
            if not self._node_db.exists():
                self.check_for_misplaced_files()
            _create_directory(self.path)
            advice = "is a node or a backup already running? Each node needs its own --data"
            self._lock_fd = take_lock(Path(self._lock_path), advice)
            self._lock_inode = os.fstat(self._lock_fd).st_ino  # not reused while the file is open
        except OSError as error:
            raise translate_os_error(error, self.path) from error
        _open_directories.add(self)
        with ExitStack() as cleanup:
            cleanup.callback(self._release_lock)
            check_for_unfinished_restore(self.path)  # one may have held the lock until now
            check_for_stale_logs(self.path)
            self._verify_restored_members()
            self._store = cleanup.enter_context(closing(self._open_store(resolved_store)))
            if is_empty := not (self._node_db.exists() or self._store.is_initialized()):
                before_creating()
            self._database = cleanup.enter_context(closing(self._open_node_db()))
            self._owner = self._load_or_create_owner()
            self._verify_members()
            self._roster = self._read_roster()
            if not self._roster:
                if not is_empty:
                    before_creating()
                self._create_databases(first_state)
            self.open_journal().close()  # opening a database verifies it
            self.open_lease_tables().close()
            self._cleanup = cleanup.pop_all()

    def check_for_misplaced_files(self) -> None:
        """Raise `ForeignDatabase` if a subdirectory holds a node's files, as after `cp -r` into an existing directory.

        Call this if the node has no state. Otherwise it would start a new cluster instead of using those files.
        """
        for pattern in ("*/node.db", "*/node*/node.db"):
            for node_db in sorted(self.path.glob(pattern)):
                if node_db.parent.name.startswith(PREVIOUS_PREFIX):
                    raise ForeignDatabase(
                        f"{self.path} has no state, and {node_db.parent} contains a node's files from before a "
                        "restore. Do not start on them, because tokens would go backwards; "
                        + replacement_advice(self.identity.node)
                    )
                raise ForeignDatabase(
                    f"{self.path} has no state, but {node_db.parent} contains a node's files; point --data at that "
                    f"directory, or move its files up into {self.path}. If they are not needed, or the node has run on "
                    "other files since they were made, move them elsewhere instead, and start it with --join"
                )

    def _open_store(self, store: PostgresqlUrl | CustomStore | None) -> Store:
        """Return the storage backend. A directory can never switch backends."""
        if mismatch := describe_store_mismatch(self.path, store):
            raise ForeignDatabase(mismatch)
        sqlite_store = SqliteStore(self.path)
        if store is None:
            return sqlite_store
        if sqlite_store.is_initialized():
            raise ForeignDatabase(
                f"{self.path} already contains a journal, which cannot be moved to --store; start the node without "
                "--store, or replace it with a node that has an empty directory and --join "
                "(see `lessor member replace --help`)"
            )
        if isinstance(store, CustomStore):
            return KeyValueBackend(store, self.path, self.identity.node)
        from .postgresql import PostgresqlStore  # noqa: PLC0415 - optional, even under lazy_imports=all

        return PostgresqlStore(store, self.path / COMMITS_FILE, self.identity.node)

    @property
    def incarnation(self) -> int:
        """A nonzero random 63-bit number, chosen when the directory was created."""
        return self._owner.incarnation

    def _open_node_db(self) -> SqliteDatabase:
        initialized = self._store.is_initialized()
        if initialized and not self._node_db.exists():
            raise data_loss_error(self._node_db, self.identity.node, "is missing")
        return SqliteDatabase(self._node_db, SCHEMA, self.identity.node, create=not initialized)

    def _load_or_create_owner(self) -> Owner:
        self._database.check_integrity()
        stored_owner = self._database.read_owner()
        if stored_owner is None:
            return self._create_owner()
        owner = Owner(self.identity.cluster, self.identity.node, stored_owner.incarnation)
        try:
            self._database.verify_owner(owner)
        except ForeignDatabase as error:
            if stored_owner.node != owner.node or self._read_cluster()[0] != JOINED:
                raise
            raise ForeignDatabase(
                f"{error}. If the node has never been initialized or admitted, deleting {self.path} is enough, "
                "as long as it starts with --join"
            ) from None
        return owner

    # --- initialization ----------------------------------------------------------------------------------------------

    def _create_owner(self) -> Owner:
        if self._store.is_initialized():
            raise data_loss_error(self._node_db, self.identity.node, "is empty")
        owner = Owner(self.identity.cluster, self.identity.node, 1 + secrets.randbelow(INT_MAX))
        self._stored_members = JOINED if self._is_joining() else json.dumps(sorted(self.identity.members))
        with self._database.transaction:
            self._database.write_owner(owner)
            self._write_cluster(roster_sum=0)
        return owner

    def _create_databases(self, first_state: Callable[[int], StateMachine] | None) -> None:
        """Create the journal and the lease tables.

        Initialization is complete only once the node is in its own roster. Until then it has promised nothing, so files
        left over from an interrupted attempt are safe to delete.
        """
        if self._is_joining():  # even if the interrupted attempt was not; this is saved with the roster
            self._stored_members = JOINED
        Journal.create(self._store, self._owner)
        LeaseTables.create(self._store, self._owner)
        if first_state is not None and not self.joined:  # a node that joins copies its state
            with self.open_lease_tables() as tables:
                tables.replace(first_state(self.incarnation))
            log.info("%s was empty, so this is a new cluster, without any earlier leases or issued keys", self.path)
        sync_directory(self.path)
        self._write_roster(self.identity.node, self.incarnation)

    # --- members and roster ------------------------------------------------------------------------------------------

    def _write_cluster(self, *, roster_sum: int) -> None:
        row = (1, self._stored_members, roster_sum)
        self._database.put(CLUSTER, append_checksum(row))

    def _read_cluster(self) -> tuple[str, int]:
        """Return the member list as JSON, and the sum of the roster's row checksums."""
        row = self._database.read_single_row(CLUSTER)
        if row is None:
            raise self._database.corruption_error("its member list is missing")
        _, members_json, roster_sum = row
        return members_json, roster_sum

    def _verify_members(self) -> None:
        self._stored_members, _ = self._read_cluster()
        stored, configured = json.loads(self._stored_members), sorted(self.identity.members)
        if stored and stored != configured:
            node = self.identity.node
            growth = f". To add nodes, first run `lessor member update {node} ENDPOINT`" if stored == [node] else ""
            raise ForeignDatabase(
                f"{self._node_db} belongs to a cluster of nodes {_format_nodes(stored)}, but the configured nodes are "
                f"{_format_nodes(configured)}; start the node with its original members, or "
                f"{ANOTHER_DIRECTORY}{growth}"
            )

    def _verify_restored_members(self) -> None:
        """Refuse the first start of restored files with other members than theirs.

        A single server's files would otherwise lead alone, beside the cluster that the node is configured for (P3).
        On later starts, the two lists may differ because of `lessor member`.
        """
        try:
            restored, configured = self._read_restored_members(), sorted(self.identity.members)
        except OSError as error:
            raise translate_os_error(error, self.path) from error
        if restored and restored != configured:
            raise ForeignDatabase(
                f"{self.path} was restored for nodes {_format_nodes(restored)}, but the configured nodes are "
                f"{_format_nodes(configured)}. {advise_replacing_first(self.identity.node)}. Otherwise, stop all nodes "
                "of the old cluster for good. Then start with the --cluster of the restore, or restore again for the "
                "configured nodes (see `lessor restore --help`)"
            )

    def _read_restored_members(self) -> list[int]:
        """Return the members of unused restored files, or []. This reads a copy, so that they remain unused."""
        original = self.path / "leases.db"
        if not (original.is_file() and os.access(original, os.R_OK) and is_unopened(original)):
            return []
        for leftover in self.path.glob(f"{_CHECK_PREFIX}*"):  # of a start that was killed
            shutil.rmtree(leftover, ignore_errors=True)
        # Damage is reported when the original is opened.
        with (
            tempfile.TemporaryDirectory(prefix=_CHECK_PREFIX, dir=self.path) as scratch,
            suppress(Corrupt, ForeignDatabase),
        ):
            copy = shutil.copyfile(original, Path(scratch, original.name))
            with closing(SqliteDatabase(copy, LEASE_SCHEMA, self.identity.node)) as database:
                owner = database.read_owner()
            if owner is not None:
                with LeaseTables(SqliteStore(copy.parent), owner) as tables:
                    return tables.read_member_ids()
        return []

    @property
    def roster(self) -> Mapping[int, int]:
        """A live view of each known node's incarnation, as stored by `record`. See `core/members/peer_policy.py`."""
        return self._roster

    def record(self, node: int, incarnation: int) -> None:
        """Durably add `node` to the roster unless it is already listed. Thread-safe. `StorageFailed` is fatal."""
        with self._write_lock:
            if node not in self._roster:
                self._write_roster(node, incarnation)

    @property
    def joined(self) -> bool:
        """Whether the node waited at its first start or was restored, and so votes only if the log lists it."""
        return self._stored_members == JOINED

    def mark_members_changed(self) -> None:
        """Stop checking `--cluster` against the original members, now that the lease state tracks the membership."""
        with self._write_lock:
            if self._stored_members not in (JOINED, CHANGED):
                self._stored_members = CHANGED
                with self._database.transaction:
                    self._write_cluster(roster_sum=self._read_cluster()[1])

    def _read_roster(self) -> dict[int, int]:
        """Return the incarnation of every known node. The roster is empty if initialization never completed.

        As in the journal, a sum of checksums is used to detect stale pages. Without it, a lost write could make the
        directory look uninitialized, and the node would delete its journal along with all its promises.
        """
        roster: dict[int, int] = {}
        roster_sum = 0
        with self._database.reading(), closing(self._database.rows(_ROSTER)) as scan:
            rows = list(scan)
        for node, incarnation, stored_checksum in rows:
            if checksum(node, incarnation) != stored_checksum:
                raise self._database.corruption_error(f"the roster entry for node {node} is invalid")
            roster[node] = incarnation
            roster_sum += stored_checksum
        if roster_sum != self._read_cluster()[1]:
            raise self._database.corruption_error("its roster does not match the last write")
        return roster

    def _write_roster(self, node: int, incarnation: int) -> None:
        row = (node, incarnation)
        row_checksum = checksum(*row)
        with self._database.transaction:
            self._database.put(_ROSTER, (*row, row_checksum))
            self._write_cluster(roster_sum=self._read_cluster()[1] + row_checksum)
        self._roster[node] = incarnation

    # --- journal, lease tables and lifecycle -------------------------------------------------------------------------

    def check(self) -> None:
        """Raise `StorageFailed` if the directory was removed or replaced, since writes would not survive a restart."""
        try:
            in_place = self._lock_fd >= 0 and os.stat(self._lock_path).st_ino == self._lock_inode  # noqa: PTH116
        except OSError:
            in_place = False
        if not in_place:
            raise StorageFailed(
                f"the data directory {self.path} was removed or replaced while the node was using it; "
                "move it back and restart the node"
            )

    def open_journal(self) -> Journal:
        """Open the journal. The caller must close it. Raises the same errors as `Store.open`."""
        return Journal(self._store, self._owner)

    def open_lease_tables(self) -> LeaseTables:
        """Open the lease tables. The caller must close them. Raises the same errors as `Store.open`."""
        return LeaseTables(self._store, self._owner)

    def close(self) -> None:
        """Release the directory. Close the journal and the lease tables first. Idempotent."""
        if self._lock_fd >= 0:
            self._cleanup.close()

    def _release_lock(self) -> None:
        _open_directories.discard(self)
        self.close_lock_file()

    def close_lock_file(self) -> None:
        """Close this process's descriptor for the lock file."""
        fd, self._lock_fd = self._lock_fd, -1
        if fd >= 0:
            os.close(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


_open_directories: weakref.WeakSet[DataDirectory] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    """Drop inherited locks, which the child would otherwise hold until it exits."""
    for directory in list(_open_directories):
        directory.close_lock_file()
    _open_directories.clear()


register_at_fork(after_in_child=_after_fork_in_child)


def _format_nodes(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, nodes))


def check_for_unfinished_restore(directory: Path) -> None:
    if not (directory / "node.db").exists() and any(directory.glob(f"{RESTORE_PREFIX}*")):
        raise UnfinishedRestore(
            f"a restore into {directory} has not finished; run the same `lessor restore` command again"
        )


def check_for_stale_logs(directory: Path) -> None:
    """Raise `ForeignDatabase` if restored databases were copied over those of a node that left its logs behind.

    Call this before opening any database, because closing a file releases the process's POSIX locks on it.
    """
    for path in (directory / name for name in DATABASE_FILES):
        if has_stale_log(path):
            raise ForeignDatabase(
                f"{path} was restored from a backup, but {wal_path(path).name} was left behind by an earlier node; "
                f"install the restored files with `lessor restore PART --data {directory}`"
            )


def _create_directory(path: Path) -> None:
    """Durably create a directory and any missing parents. They are private because the node stores session keys."""
    missing = []
    while not path.exists():
        missing.append(path)
        path = path.parent
    for directory in reversed(missing):
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)


def read_lock_holder(fd: int) -> str:
    """Return the process ID recorded in a lock file, for use in error messages."""
    return os.read(fd, 32).decode("ascii", "replace").strip() or "unknown"


def take_lock(path: Path, advice: str) -> int:
    """Lock the file and return its descriptor. Closing the descriptor releases the lock."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT, get_file_mode(path.parent))
    try:
        if not try_lock(fd):
            raise DirectoryInUse(  # noqa: TRY301 - needs the same cleanup
                f"{path.parent} is in use by process {read_lock_holder(fd)}; {advice}"
            )
        os.ftruncate(fd, 0)
        os.write(fd, f"{os.getpid()}\n".encode())
    except BaseException:
        os.close(fd)
        raise
    return fd
