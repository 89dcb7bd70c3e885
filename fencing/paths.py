"""Fences a path against its *relatives*: the paths above and below it, which conflict with it as locks.

A transaction writes only its own fence row, so that siblings never wait for each other. In the database, it locks its
path exclusively and the paths above it in shared mode, and then reads its relatives' rows.

A relative's newer token does not prove that a lease has ended, because row names are ambiguous: "a/b" may be a name
that has nothing to do with "a". The service decides. If the lease is still held once the database has granted the
locks, any successor must wait for this transaction.
"""

import hashlib
from collections.abc import Callable
from itertools import accumulate, count
from typing import Any, Final, NamedTuple

from ..core.errors import BadRequest
from . import connections, galera
from .confirm import TokenNotHeld
from .connections import DbApiConnection, NoTransaction
from .dialects import DELETE_MARKER, FLOOR, INSERT_IGNORE, MARKER, READ, Dialect
from .driver_errors import StaleSnapshot
from .gate import StaleToken, escape_marker, namespace_prefix, reject_if_stale, validate
from .sql import Paramstyle, SqlGuard

INDEX: Final = "lessor_fencing_paths"
"""PostgreSQL's index on the names in byte order. Without it, each transaction scans the table."""


class PathLock(NamedTuple):
    """Identifies a transaction's lock on a path. It changes if the lock was lost in between."""

    version: int
    """The lock's stamp on PostgreSQL (see `Findings`), or SQLite's `data_version`.

    SQLite's changes only if another connection has committed, without which a lost lock does no harm.
    """
    database: str
    """PostgreSQL's name for the database, or SQLite's file. Two servers may use the same name."""
    backend: int = 0
    """On PostgreSQL, the process that holds the lock."""


class Findings:
    """What the fences of one transaction have found out, so that each of them need not ask again.

    On PostgreSQL, each lock writes a new *stamp* to a setting that is local to the transaction. A rollback to a
    savepoint, or a commit, undoes that together with the lock, so the setting names the latest lock that is still held.
    """

    def __init__(self) -> None:
        self.confirmed: set[tuple[str, int]] = set()
        """The namespace and token of each lease that the service has confirmed since its paths were last locked."""
        self.stamps: dict[int, None] = {}
        """The stamps of the locks that are still held, from the earliest."""
        self.is_current = False
        """Whether `stamps` still lists only held locks. Reset this if the application may have run a statement."""

    def drop_stamps_after(self, latest: int) -> None:
        """Forget the locks that have been lost, which is all of them if `latest` is not one of these."""
        while self.stamps and next(reversed(self.stamps)) != latest:
            self.stamps.popitem()
        self.is_current = True


class Fence:
    """A path to fence, and the lease to do it with. `ask_if_held` asks the service."""

    def __init__(
        self,
        namespace: str,
        path: tuple[str, ...],
        token: int,
        ask_if_held: Callable[[], bool],
        findings: Findings | None = None,
    ) -> None:
        self.token = token
        self.ask_if_held = ask_if_held
        self.findings = findings or Findings()
        self._lease = namespace, token
        self.lock: PathLock | None = None
        """None if the path is not known to be locked. InnoDB never tells."""
        self.is_covered = False
        """Whether the same lease fences a path above. Each check of that path must come before the one of this path."""
        self.is_reused = False
        """Whether the token may have been committed before. It never becomes False again.

        Finding it in the row then does not show that the row is locked, and a successor that compares tokens cannot see
        the next commit. So the service is asked while the path is locked. A successor with an older snapshot fails on
        the new row version in PostgreSQL, and on any commit in SQLite.
        """
        self.is_overtaken = False
        """Whether another holder has committed while the path was unlocked. Locking it again erases the evidence."""
        prefix = namespace_prefix(namespace)
        *above, own = [prefix + escape_marker(name) for name in accumulate(path, "{}/{}".format)]
        self.name = own
        """The row name, as in `resource_of`."""
        self.ancestors = {f"above{depth}": name for depth, name in enumerate(above, 1)}
        """The row names of the paths above, from the top, keyed by parameter names."""
        self.bounds = {"low": f"{own}/", "high": f"{own}0"}
        """The range of the row names below, in byte order."""

    def is_held(self) -> bool:
        """Return whether the lease was held at some time since the path was locked, so that successors must wait."""
        if self._lease not in self.findings.confirmed and self.ask_if_held():
            self.findings.confirmed.add(self._lease)
        return self._lease in self.findings.confirmed

    def set_lock(self, lock: PathLock | None) -> None:
        """Record that the path has just been locked. A successor may have come first, unless a lock kept it out."""
        if (lock is None or lock != self.lock) and not self.is_covered:
            self.findings.confirmed.discard(self._lease)
        self.lock = lock

    def may_pass_floor(self) -> bool:
        """Return whether the token counts although its row is missing. A long job's row is among the first pruned."""
        return self.is_reused and self.is_held()

    def make_lost_error(self, newest: int) -> TokenNotHeld:
        return TokenNotHeld(self.name, self.token, max(self.token, newest), "is no longer held")


class Tokens(NamedTuple):
    """What a transaction found when it locked a path."""

    own: int
    newest_related: int
    related_sum: int
    """Changes with every commit of a relative."""
    transaction: int = 0
    """PostgreSQL's ID of the transaction, which changes if a statement commits."""


UNREAD: Final = Tokens(-1, -1, -1)
"""The service has confirmed the lease instead."""


class PathGuard(SqlGuard):
    """The rules for all databases, and the statements for SQLite, whose single write lock covers every path."""

    def __init__(self, dialect: Dialect, paramstyle: Paramstyle, table: str) -> None:
        """`table` must be quoted as necessary."""
        super().__init__(dialect, paramstyle)
        self._table = table

    def lock(self, connection: DbApiConnection, fence: Fence, earlier: Tokens | None) -> Tokens:
        """Lock a path, and record its token. `earlier` is what the first call in this transaction returned.

        Raises:
            StaleToken, StaleSnapshot, NoTransaction: as for `admit`.
        """
        validate(fence.name, fence.token)
        found = self._lock_path(connection, fence, earlier)
        fence.is_overtaken |= earlier is not None and found.own != fence.token and found != earlier
        is_in_doubt = found.newest_related > fence.token or (fence.is_reused and found is not UNREAD)
        if is_in_doubt and not fence.is_held():
            reject_if_stale(fence.name, fence.token, found.newest_related)
            raise fence.make_lost_error(found.own)
        if fence.is_overtaken:
            raise StaleSnapshot(fence.name)
        return earlier or found

    def check_server(self, connection: DbApiConnection) -> None:
        """Raise BadRequest if transactions cannot be fenced on this server. Only the first call queries it."""

    def check_reuse(self) -> None:
        """Raise BadRequest if several commits with one token cannot be fenced in this kind of database."""

    def prepare_commit(self, connection: DbApiConnection, fences: list[Fence]) -> None:
        """Do what must come last in a transaction that has locked these paths."""

    def is_blocked_by(self, connection: DbApiConnection, fence: Fence, lock: PathLock) -> bool:  # noqa: ARG002
        """Return whether locking a path would wait without a time limit for the transaction that has `lock`."""
        return False

    def _lock_path(self, connection: DbApiConnection, fence: Fence, _earlier: Tokens | None) -> Tokens:
        own = self._lock_row(connection, fence.name)
        select = _select_related(fence, "name >= {low} AND name < {high}", f"{_AGGREGATES}, {_SQLITE_LOCK}")
        *related, version, file = self._query_row(connection, select, **fence.ancestors, **fence.bounds)
        fence.set_lock(PathLock(version, file))
        if not own and fence.may_pass_floor():
            self._execute(connection, self._statements.store, name=fence.name, token=fence.token)
            own = self._read_newest(connection, fence.name, own)
        else:
            own = self._record(connection, fence.name, fence.token, own)
        return Tokens(own, *related)

    def _query_row(self, connection: DbApiConnection, template: str, **values: str | int) -> tuple[Any, ...]:
        [row] = connections.query(connection, *self._bind(template, **values))
        return row


_AGGREGATES: Final = "coalesce(max(token), 0), coalesce(sum(token & 4294967295), 0)"  # SQLite's sums can overflow
_SQLITE_LOCK: Final = (
    "(SELECT data_version FROM pragma_data_version), (SELECT file FROM pragma_database_list WHERE seq = 0)"
)


def _select_related(fence: Fence, is_below: str, columns: str) -> str:
    """Select from the rows of the relatives, and from the floor, which stands in for those that were pruned."""
    names = "".join([f", {{{key}}}" for key in fence.ancestors])
    return f"SELECT {columns} FROM {{table}} WHERE name IN (''{names}) OR ({is_below})"


class PostgreSqlPathGuard(PathGuard):
    """Locks paths with advisory locks. Under READ COMMITTED, locking and verifying take one statement each.

    A statement does not see what was committed while it waited for its locks. The first one may therefore find outdated
    tokens, which is safe: the check before the commit reads them again, and any difference can only make it fail.
    """

    _IS_BELOW: Final = "name ~>=~ {low} AND name ~<~ {high}"
    _STAMP: Final = "CAST(concat('0', current_setting('lessor.stamp', true)) AS bigint)"  # NULL or empty if unset
    _stamps: Final = count(1)

    _database: str | None = None

    def lock(self, connection: DbApiConnection, fence: Fence, earlier: Tokens | None) -> Tokens:
        try:
            return super().lock(connection, fence, earlier)
        except StaleToken as error:  # the row was written before the check, and the caller might commit regardless
            self._execute(connection, self._statements.store, name=fence.name, token=error.newest)
            raise

    def is_blocked_by(self, connection: DbApiConnection, fence: Fence, lock: PathLock) -> bool:
        if not lock.backend:
            return False
        if self._database is None:
            [self._database] = self._query_row(connection, "SELECT current_database()")
        if self._database != lock.database:
            return False
        keys = _make_keys(fence)
        own_key, all_keys = "CAST({name_lock} AS bigint)", ", ".join([f"CAST({{{key}}} AS bigint)" for key in keys])
        select = (
            "SELECT count(*) FROM "
            "(SELECT *, (CAST(classid AS bigint) << 32) | CAST(objid AS bigint) AS lock_key FROM pg_locks) AS locks "
            "WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND pid = {backend} AND pid <> pg_backend_pid() "
            "AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) "
            f"AND (lock_key = {own_key} OR (lock_key IN ({all_keys}) AND mode = 'ExclusiveLock'))"
        )
        return bool(self._query_row(connection, select, backend=lock.backend, **keys)[0])

    def _lock_path(self, connection: DbApiConnection, fence: Fence, earlier: Tokens | None) -> Tokens:
        if earlier is None:
            return self._write(connection, fence)
        if (
            earlier is not UNREAD
            and not fence.is_reused
            and not (fence.is_covered and self._is_kept(connection, fence))
        ):
            found = self._read(connection, fence)
            if found.transaction != earlier.transaction:  # a statement has committed, perhaps with the token
                fence.is_reused = True
            elif found.own == fence.token:  # so the locks are still held
                return found
        elif self._is_kept(connection, fence):
            if earlier is UNREAD:
                self._confirm(connection, fence)
            return earlier if earlier is UNREAD else earlier._replace(own=fence.token)
        return self._write(connection, fence, locks_first=earlier is not UNREAD)

    def _is_kept(self, connection: DbApiConnection, fence: Fence) -> bool:
        if not fence.findings.is_current:
            fence.findings.drop_stamps_after(*self._query_row(connection, f"SELECT {self._STAMP}"))
        return fence.lock is not None and fence.lock.version in fence.findings.stamps

    def _read(self, connection: DbApiConnection, fence: Fence) -> Tokens:
        select = f"SELECT ({self._select_tokens(fence)}), {self._STAMP}"
        tokens, stamp = self._query_row(connection, select, name=fence.name, **fence.ancestors, **fence.bounds)
        fence.findings.drop_stamps_after(stamp)
        return Tokens(*map(int, tokens))

    def _select_tokens(self, fence: Fence) -> str:
        # An old snapshot shows a pruned row next to the one just inserted, hence `max`.
        row = "SELECT max(token) FROM {table} WHERE name = {name} AND token > 0"
        own = f"coalesce(({row}), (SELECT token FROM {{table}} WHERE name = ''), 0)"
        return _select_related(fence, self._IS_BELOW, f"ARRAY[{own}, {_AGGREGATES}, txid_current()]")

    def _write(self, connection: DbApiConnection, fence: Fence, *, locks_first: bool = False) -> Tokens:
        """With `locks_first`, the result includes whatever was committed during the wait, at one more statement."""
        if getattr(connection, "may_autocommit", False):
            first, second = (self._query_row(connection, "SELECT txid_current()") for _ in range(2))
            if first != second:
                raise NoTransaction("the connection is in autocommit mode; begin a transaction first")
        keys = _make_keys(fence)
        locks = [f"pg_advisory_xact_lock{'_shared' * (key != 'name_lock')}(CAST({{{key}}} AS bigint))" for key in keys]
        upsert = (
            f"WITH locks AS (SELECT {', '.join(locks)}) "
            "INSERT INTO {table} AS fence (name, token) "
            "SELECT CAST({name} AS text), CAST({token} AS bigint) FROM locks "
            "ON CONFLICT (name) DO UPDATE SET token = greatest(fence.token, excluded.token)"
        )
        if locks_first:  # the row too, because `SqlGuard` and pruning take no advisory locks
            self._execute(connection, upsert, name=fence.name, token=0, **keys)
        # Under SERIALIZABLE, any read of this table would make transactions on unrelated names abort each other.
        statement = (
            f"{upsert} RETURNING {self._STAMP}, set_config('lessor.stamp', CAST({{stamp}} AS text), true), "
            "CAST(current_database() AS text), pg_backend_pid(), token, current_setting('transaction_isolation'), "
            "CASE WHEN current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') "
            f"THEN ({self._select_tokens(fence)}) END"
        )
        stamp = next(self._stamps)
        values = {"name": fence.name, "stamp": str(stamp), **fence.ancestors, **fence.bounds}
        previous, _, database, backend, newest, isolation, tokens = self._query_row(
            connection, statement, token=fence.token, **values, **keys
        )
        self._database = database
        fence.findings.drop_stamps_after(previous)
        fence.findings.stamps[stamp] = None
        fence.set_lock(PathLock(stamp, database, backend))
        reject_if_stale(fence.name, fence.token, newest)
        if tokens is not None:
            found = Tokens(*map(int, tokens))
            if found.own > fence.token and not fence.may_pass_floor():
                raise StaleToken(fence.name, fence.token, found.own)
            return found
        self._confirm(connection, fence)
        self._check_snapshot(connection, fence, may_read=isolation != "serializable")
        return UNREAD

    def _confirm(self, connection: DbApiConnection, fence: Fence) -> None:
        if not fence.is_held():
            raise fence.make_lost_error(self._read(connection, fence).newest_related)

    def _check_snapshot(self, connection: DbApiConnection, fence: Fence, *, may_read: bool) -> None:
        """Provoke a serialization failure if the floor or the row of a relative is newer than the snapshot."""
        rows = ", ".join(["('', 0)", *[f"({{{key}}}, 0)" for key in fence.ancestors]])
        self._execute(connection, "SAVEPOINT lessor_probe")
        probe = f"INSERT INTO {{table}} (name, token) VALUES {rows} ON CONFLICT (name) DO NOTHING"
        self._execute(connection, probe, **fence.ancestors)
        if may_read:
            below = (
                f"SELECT count(*) FROM (SELECT 1 FROM {{table}} WHERE {self._IS_BELOW} FOR SHARE SKIP LOCKED) AS below"
            )
            self._query_row(connection, below, **fence.bounds)
        self._execute(connection, "ROLLBACK TO SAVEPOINT lessor_probe")  # siblings would wait for a new row
        self._execute(connection, "RELEASE SAVEPOINT lessor_probe")


def _make_keys(fence: Fence) -> dict[str, int]:
    """Return the advisory locks of the paths above and of the path itself, keyed by parameter names."""
    return {f"{key}_lock": _hash(name) for key, name in (fence.ancestors | {"name": fence.name}).items()}


def _hash(name: str) -> int:
    """Return a path's advisory lock. Every release must compute the same one."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8, person=b"lessor").digest(), signed=True)


class InnoDbPathGuard(PathGuard):
    """Locks paths through their rows, on MariaDB and MySQL.

    Locking a missing row or a range would also lock the gap around it, where siblings insert their rows. A transaction
    therefore creates its ancestors' rows, each with a *marker* row at the end of the range below it. Only a path that
    has a marker reads that range, and the marker keeps the range's lock from reaching the next sibling.
    """

    # Markers are sent in hexadecimal, which every driver and character set can carry.
    _INSERT: Final = INSERT_IGNORE + "(UNHEX({name}), 0)"
    _BELOW: Final = (
        f"SELECT {_AGGREGATES} FROM {{table}} FORCE INDEX (PRIMARY) WHERE name >= {{low}} AND name < UNHEX({{high}})"
    )
    _LATEST: Final = " LOCK IN SHARE MODE"

    _is_galera: bool | None = None

    def check_server(self, connection: DbApiConnection) -> None:
        if self._is_galera is None:
            self._is_galera = galera.detect(connection)

    def check_reuse(self) -> None:
        raise BadRequest(
            "passing a lease needs PostgreSQL or SQLite, because on MariaDB and MySQL the next holder could miss a "
            "second commit with the same token; let each transaction lock a name that is unrelated to the job's own "
            "lock, and read its progress inside the transaction"
        )

    def _lock_path(self, connection: DbApiConnection, fence: Fence, _earlier: Tokens | None) -> Tokens:
        self.check_server(connection)
        above = {}
        for name in fence.ancestors.values():
            self._insert(connection, name.encode())
            above[name] = self._read_token(connection, READ + self._LATEST, name=name)
            self._insert(connection, name.encode() + MARKER)
        recorded = self._lock_row(connection, fence.name)
        fence.set_lock(None)
        marker = fence.name.encode() + MARKER
        bounds = {"low": f"{fence.name}/", "high": marker.hex()}
        below: tuple[Any, ...] = (0, 0)
        is_current = True
        # The first plain read takes the snapshot, so none may precede the locks.
        if self._insert(connection, marker):  # the only test for a row that neither is outdated nor locks a gap
            self._execute(connection, DELETE_MARKER, name=marker.hex())
        else:
            if self._is_galera:
                self._execute(connection, galera.conflict_with_children(fence.name))
            below = self._query_row(connection, self._BELOW + self._LATEST, **bounds)
            self._read_innodb_floor(connection, fence.name)  # a child may have been pruned since the snapshot
            is_current = below == self._query_row(connection, self._BELOW, **bounds)
        own = self._record(connection, fence.name, fence.token, recorded)
        if not is_current or any(self._read_token(connection, READ, name=name) != above[name] for name in above):
            raise StaleSnapshot(fence.name)
        above[FLOOR] = self._read_token(connection, READ, name=FLOOR)  # a lock would block pruning
        return Tokens(own, max(below[0], *above.values()), int(below[1]) + sum(above.values()))

    def prepare_commit(self, connection: DbApiConnection, fences: list[Fence]) -> None:
        if self._is_galera and (ancestors := {name for fence in fences for name in fence.ancestors.values()}):
            self._execute(connection, galera.conflict_with_parents(connection, ancestors, fences[0].token))

    def _insert(self, connection: DbApiConnection, name: bytes) -> bool:
        """Add a row unless it exists, in which case it is locked in shared mode. Return whether it was added."""
        return connections.execute(connection, *self._bind(self._INSERT, name=name.hex())) > 0


PATH_GUARDS: Final[dict[Dialect, type[PathGuard]]] = {
    "sqlite": PathGuard,
    "postgresql": PostgreSqlPathGuard,
    "mariadb": InnoDbPathGuard,
}
