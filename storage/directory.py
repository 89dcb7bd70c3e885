"""The data directory of a node: its identity, its lock, the peers it knows, and checks that no file is missing.

It contains `lock`, `node.db`, `journal.db` and `leases.db`. The last two may be in a PostgreSQL database instead. All
databases have the incarnation, a random number drawn when the directory was created. So one that was lost, or came from
a copy of another directory, is detected. So is a peer that lost its directory and came back with an empty one: it has a
new incarnation.
"""

import fcntl
import json
import os
import secrets
import threading
import weakref
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import sqlite_utils

from ..core.errors import ForeignDatabase
from ..core.wire.codec import INT_MAX
from .database import Owner, Store, checksum, new_schema, put
from .failures import DirectoryInUse, StorageFailed, damaged, lost, unusable
from .fsync import sync_directory
from .journal import Journal
from .lease_tables import LeaseTables
from .postgresql_url import PostgresqlUrl
from .sqlite import SqliteDatabase, SqliteStore

JOINED, CHANGED = "[]", "{}"
"""Stored in place of the members: the node joined a running cluster, or the members have changed. Then the lease state
has the members, and not the command line."""

SCHEMA: Final = new_schema("node", irreplaceable=True)

_PUT_CLUSTER: Final = put("cluster", ("id", "members", "roster_sum", "checksum"))
_PUT_PEER: Final = put("roster", ("node", "incarnation", "checksum"))


@SCHEMA.migrations()
def m001_cluster(db: sqlite_utils.Database) -> None:
    """Create the row with the cluster's members, and the roster: the incarnations of this node and its peers."""
    cluster = {"id": int, "members": str, "roster_sum": int, "checksum": int}
    db.table("cluster").create(cluster, pk="id", not_null=cluster.keys() - {"id"})
    roster = {"node": int, "incarnation": int, "checksum": int}
    db.table("roster").create(roster, pk="node", not_null=roster.keys() - {"node"})


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a node: its number, its cluster's name, and the numbers of all members, including itself."""

    cluster: str
    node: int
    members: tuple[int, ...]


class DataDirectory:
    """An open data directory. No other process can use it until it is closed."""

    def __init__(
        self, path: Path | str, identity: Identity, *, joins: bool = False, store: PostgresqlUrl | None = None
    ) -> None:
        """Open the directory, or create it.

        `joins`: a new directory belongs to a node that does not vote until the log names it.
        `store`: the database for journal and lease state, if they are not in the directory.

        Raises:
            ForeignDatabase: another process uses it; or it belongs to another node, cluster or list of members, or to a
                newer version of lessor; or a file is missing. The text names the file and the remedy.
            Corrupt: `node.db` is damaged.
            StorageFailed: it cannot be created, read or written.
        """
        self.path: Final = Path(path)
        self.identity: Final = identity
        self._joins = joins
        self._node_db = self.path / "node.db"
        self._peer_lock = threading.Lock()
        try:
            if not self._node_db.exists():
                self.refuse_misplaced_files()
            _make_directory(self.path)
            self._lock = _take_lock(self.path / "lock", identity.node)
        except OSError as error:
            raise unusable(error, self.path) from error
        _open.add(self)
        try:
            self._store = self._choose_store(store)
            self._database = self._open_node_db()
            try:
                self._owner = self._find_owner()
                self._require_members()
                self._roster = self._read_roster()
                if not self._roster:
                    self._create_databases()
                self._check_databases()
            except BaseException:
                self._database.close()
                raise
        except BaseException:
            _open.discard(self)
            os.close(self._lock)
            raise

    def refuse_misplaced_files(self) -> None:
        """Raise if the files of a node lie below this directory, as after `cp -r` into one that existed.

        Call this while the node has no state: it would start a new cluster beside the one that was meant.

        Raises:
            ForeignDatabase: they do.
        """
        for pattern in ("*/node.db", "*/node*/node.db"):
            for found in sorted(self.path.glob(pattern)):
                raise ForeignDatabase(
                    f"{self.path} has no state, but {found.parent} has the files of a node: give --data that "
                    f"directory, or move its files up into {self.path}. If they are not needed, move them elsewhere"
                )

    def _choose_store(self, url: PostgresqlUrl | None) -> Store:
        """Return the store, which is the same for the whole life of a directory."""
        files, marks = SqliteStore(self.path), self.path / "commits"
        if url is None:
            if marks.exists():
                raise ForeignDatabase(
                    f"{self.path} belongs to a node whose journal is in a PostgreSQL database: name it in --store"
                )
            return files
        if files.used():
            raise ForeignDatabase(
                f"{self.path} has the journal of its node, which cannot move to --store: start the node without it, or "
                'replace the node by one with an empty directory and --store (docs/operations.md, "PostgreSQL")'
            )
        from .postgresql import PostgresqlStore  # noqa: PLC0415 - its driver is optional

        return PostgresqlStore(url, marks, self.identity.node)

    @property
    def incarnation(self) -> int:
        """A random number of 63 bits, drawn when the directory was created, never 0."""
        return self._owner.incarnation

    def _open_node_db(self) -> SqliteDatabase:
        others = self._store.used()
        if others and not self._node_db.exists():
            raise lost(self._node_db, self.identity.node, "is missing")
        return SqliteDatabase(self._node_db, SCHEMA, self.identity.node, create=not others)

    def _find_owner(self) -> Owner:
        self._database.check()
        found = self._database.owner()
        if found is None:
            return self._create_identity()
        owner = Owner(self.identity.cluster, self.identity.node, found.incarnation)
        self._database.require(owner)
        return owner

    def _check_databases(self) -> None:
        self.open_journal().close()
        self.open_lease_tables().close()

    # --- the first opening -------------------------------------------------------------------------------------------

    def _create_identity(self) -> Owner:
        if self._store.used():
            raise lost(self._node_db, self.identity.node, "is empty")
        owner = Owner(self.identity.cluster, self.identity.node, 1 + secrets.randbelow(INT_MAX))
        self._stored_members = JOINED if self._joins else json.dumps(sorted(self.identity.members))
        with self._database.transaction:
            self._database.write_owner(owner)
            self._write_cluster(roster_sum=0)
        return owner

    def _create_databases(self) -> None:
        """Create the journal and the lease tables.

        Until the node is in its own roster, no opening has ever finished, so nothing was promised. Files that an
        interrupted first opening left can be deleted.
        """
        Journal.create(self._store, self._owner)
        LeaseTables.create(self._store, self._owner)
        sync_directory(self.path)
        self._write_roster(self.identity.node, self.incarnation)

    def _write_cluster(self, *, roster_sum: int) -> None:
        row = (1, self._stored_members, roster_sum)
        self._database.connection.execute(_PUT_CLUSTER, (*row, checksum(*row)))

    def _read_cluster(self) -> tuple[str, int]:
        row = self._database.read_row("cluster", ("id", "members", "roster_sum"))
        if row is None:
            raise damaged(self._node_db, self.identity.node, "it does not say which nodes are in the cluster")
        _, text, roster_sum = row
        return text, roster_sum

    def _require_members(self) -> None:
        self._stored_members, _ = self._read_cluster()
        members, ours = json.loads(self._stored_members), sorted(self.identity.members)
        if members and members != ours:
            raise ForeignDatabase(
                f"{self._node_db} belongs to a cluster of nodes {_listed(members)}, this is one of {_listed(ours)}:"
                " start the node with its original members, or give --data another directory"
            )

    # --- the roster --------------------------------------------------------------------------------------------------

    @property
    def roster(self) -> Mapping[int, int]:
        """What `record` has stored, always up to date: see `core/paxos/admission.py`."""
        return self._roster

    def record(self, node: int, incarnation: int) -> None:
        """Add an entry to the roster durably, unless it has one for `node`. Any thread may call this.

        Raises:
            StorageFailed: it may or may not have been written; the node must stop.
        """
        with self._peer_lock:
            if node not in self._roster:
                self._write_roster(node, incarnation)

    @property
    def joined(self) -> bool:
        """Whether the node votes only if the log names it: it was started with `--join`, or restored."""
        return self._stored_members == JOINED

    def release_members(self) -> None:
        """Accept any members in `--cluster` from now on, since the lease state has them.

        Raises:
            StorageFailed: this may or may not have been written; the node must stop.
        """
        with self._peer_lock:
            if self._stored_members not in (JOINED, CHANGED):
                self._stored_members = CHANGED
                with self._database.transaction:
                    self._write_cluster(roster_sum=self._read_cluster()[1])

    def _read_roster(self) -> dict[int, int]:
        """Return the incarnations of all known nodes, none if the first opening has never finished.

        As in the journal, a page that is older than the last write is detected. Otherwise a directory that looks as if
        its first opening was interrupted would delete its journal, with all promises of the node.
        """
        roster: dict[int, int] = {}
        found = 0
        with self._database.reading():
            rows = self._database.connection.execute("SELECT node, incarnation, checksum FROM roster").fetchall()
        for node, incarnation, stored in rows:
            if checksum(node, incarnation) != stored:
                raise damaged(self._node_db, self.identity.node, f"the row of node {node} in its roster is wrong")
            roster[node] = incarnation
            found += stored
        if found != self._read_cluster()[1]:
            raise damaged(self._node_db, self.identity.node, "its roster is not the last one written")
        return roster

    def _write_roster(self, node: int, incarnation: int) -> None:
        row = (node, incarnation)
        row_sum = checksum(*row)
        with self._database.transaction as connection:
            connection.execute(_PUT_PEER, (*row, row_sum))
            self._write_cluster(roster_sum=self._read_cluster()[1] + row_sum)
        self._roster[node] = incarnation

    # --- the other databases -----------------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise if the directory was removed: then nobody would find again what is written now.

        Raises:
            StorageFailed: it was removed or replaced.
        """
        try:
            there = (self.path / "lock").stat().st_ino == os.fstat(self._lock).st_ino
        except OSError:
            there = False
        if not there:
            raise StorageFailed(
                f"the data directory {self.path} was removed or replaced while the node was using it; "
                "put it back and start the node again"
            )

    def open_journal(self) -> Journal:
        """Open the journal. The caller must close it.

        Raises:
            ForeignDatabase: it is not the journal that was created with this directory.
            Corrupt: it is damaged.
            StorageFailed: it cannot be opened, read or written.
        """
        return Journal(self._store, self._owner)

    def open_lease_tables(self) -> LeaseTables:
        """Open the lease tables. The caller must close them.

        Raises:
            ForeignDatabase: they were not created with this directory.
            Corrupt: they are damaged.
            StorageFailed: they cannot be opened, read or written.
        """
        return LeaseTables(self._store, self._owner)

    def close(self) -> None:
        """Release the directory, after its journal and lease tables were closed. May be called twice."""
        if self._lock >= 0:
            self._database.close()
            _open.discard(self)
            self.leave_to_parent()

    def leave_to_parent(self) -> None:
        """In the child of a fork: close the lock, which the child would otherwise hold as long as it lives."""
        lock, self._lock = self._lock, -1
        if lock >= 0:
            os.close(lock)

    def __enter__(self) -> Self:
        """Return the directory, to be closed after the block."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Close the directory."""
        self.close()


_open: "weakref.WeakSet[DataDirectory]" = weakref.WeakSet()


def _after_fork() -> None:
    for directory in list(_open):
        directory.leave_to_parent()
    _open.clear()


os.register_at_fork(after_in_child=_after_fork)


def _listed(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, nodes))


def _make_directory(path: Path) -> None:
    """Create the directory and its missing parents, durably. Only its user may read the session keys in it."""
    made = []
    while not path.exists():
        made.append(path)
        path = path.parent
    for directory in reversed(made):
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)


def _take_lock(path: Path, node: int) -> int:
    """Return the descriptor of the lock file. The lock is held until it is closed.

    A `flock` belongs to the open file. Unlike an `fcntl` lock, it also stops a second opening in the same process, and
    is not lost when that closes the file.
    """
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(lock, 32).decode("ascii", "replace").strip() or "unknown"
            raise DirectoryInUse(
                f"{path.parent} is in use by process {holder}: end that process, or give --data of node {node} "
                "another directory"
            ) from None
        os.ftruncate(lock, 0)
        os.write(lock, f"{os.getpid()}\n".encode())
    except BaseException:
        os.close(lock)
        raise
    return lock
