"""The fences of a locked transaction.

The fence, not the lease, protects the data. A transaction locks its fence before it reads, and the database keeps that
locked until the transaction ends. A successor therefore either waits for this transaction, or has recorded a newer
token, which keeps this one from committing.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ..client.aio.lease import Lease as AsyncLease
from ..client.errors import BadRequest, LessorError
from ..client.sync.lease import Lease
from ..core.text import REVERTED_HELP
from ..core.wire.resources import Resource
from ..fencing import GuardBusy, StaleSnapshot, StaleToken
from ..fencing.connections import DbApiConnection
from ..fencing.dialects import Dialect
from ..fencing.driver_errors import is_missing_table, translate_contention, was_rolled_back
from ..fencing.paths import PATH_GUARDS, UNREAD, Fence, Findings, PathGuard, Tokens
from ..fencing.sql import TABLE, Paramstyle
from .borrowed_leases import (
    AwaitResult,
    ask_if_held,
    check_before_commit,
    ever_borrowed,
    find_last_commit,
    record_commit,
)
from .self_waits import OpenTransaction

_DIALECTS: Final[dict[str, Dialect]] = {
    "sqlite": "sqlite",
    "postgresql": "postgresql",
    "mysql": "mariadb",
    "mariadb": "mariadb",
}

_DEADLOCK_RETRIES: Final = 10
"""One transaction survives each deadlock, so a further one takes another rollback."""

_STILL_HELD: Final = (
    "The lease is still held, so unless its row has just been pruned, either lessor was reverted to a snapshot, or "
    f"the tokens in this database are another cluster's. After a revert, see {REVERTED_HELP}. "
    "Otherwise, check that this is the right database and cluster. If so, stop the programs that use it with the "
    "other cluster, then run `manage.py adopt_fences --database ALIAS` (Django) or "
    "`lessor.adapters.adoption.adopt_fences(connection)` (SQLAlchemy). Recreate a test database instead."
)


def make_guard(database: str, paramstyle: Paramstyle, *, table: str = TABLE) -> PathGuard:
    """Return a guard, given a framework's name for the kind of database and its quoted name for the table."""
    if (dialect := _DIALECTS.get(database)) is None:
        raise BadRequest(
            f"locked transactions support PostgreSQL, SQLite, MariaDB and MySQL, but the database is {database}"
        )
    return PATH_GUARDS[dialect](dialect, paramstyle, table)


class _Found(NamedTuple):
    """What a transaction found when it first locked a path."""

    fence: Fence
    tokens: Tokens
    last_commit: object


class Fences[L: Lease | AsyncLease]:
    """The paths that one transaction has fenced."""

    def __init__(
        self,
        guard: PathGuard,
        connection: DbApiConnection,
        transaction: OpenTransaction,
        *,
        setup: str,
        wait: AwaitResult | None = None,
    ) -> None:
        """`setup` tells the user how to create the fence table. An asyncio connection needs `wait`."""
        self._guard = guard
        self._connection = connection
        self.transaction = transaction
        self._setup = setup
        self._wait = wait
        self._found: dict[tuple[Resource, L], _Found] = {}
        self._findings = Findings()

    @property
    def leases(self) -> set[L]:
        return {lease for _, lease in self._found}

    def add(self, pairs: list[tuple[Resource, L]], *, is_first: bool = False) -> None:
        """Lock each resource in the database, and record its lease's token.

        `is_first` says that the transaction has no earlier statements. It then loses nothing if InnoDB rolls it back to
        end a deadlock, as it does among those who wait for a new row when the row's creator rolls back.
        """
        for _ in range(_DEADLOCK_RETRIES if is_first else 0):
            try:
                return self._add(pairs)
            except GuardBusy as error:
                if not was_rolled_back(error):
                    raise
        return self._add(pairs)

    def _add(self, pairs: list[tuple[Resource, L]]) -> None:
        for _, lease in pairs:
            lease.check()
            if lease in ever_borrowed:
                self._guard.check_reuse()
        self._findings.is_current = False
        # If a parent was unlocked, the new row would look like a successor's.
        for parent in dict.fromkeys(parent for pair in pairs for parent in self._list_parents(*pair)):
            self._lock(*parent)
        found = {pair: self._lock(*pair) for pair in pairs}
        for _, lease in pairs:
            lease.check()  # the database may have kept it waiting
        self._found |= found

    def verify(self) -> None:
        """Check the fences before a commit, and fail if another holder has committed in the meantime.

        They may have been unlocked by a rollback to a savepoint, by a deadlock, or by a statement that commits.
        """
        for lease in self.leases:
            if lease in ever_borrowed:
                check_before_commit(lease)
        self.forget_confirmations()
        self._findings.is_current = False
        for resource, lease in self._found:
            self._lock(resource, lease)
        if fences := [found.fence for found in self._found.values()]:
            with translate_contention(fences[0].name):
                self._guard.prepare_commit(self._connection, fences)

    def record_commit(self) -> None:
        """Call this between `verify` and the commit."""
        for (_, lease), found in self._found.items():
            if found.fence.lock is not None:
                record_commit(lease, found.fence.lock.database)

    def confirm(self, leases: Collection[L]) -> None:
        """Ask about these leases what a commit would, at the end of a savepoint that stands in for one."""
        self.forget_confirmations()
        for (_, lease), (fence, tokens, _) in self._found.items():
            if lease not in leases:
                continue
            if lease in ever_borrowed:
                check_before_commit(lease)
            if (lease in ever_borrowed or tokens is UNREAD) and not fence.is_held():
                raise fence.make_lost_error(fence.token)

    def forget_confirmations(self) -> None:
        self._findings.confirmed.clear()

    def _list_parents(self, resource: Resource, lease: L) -> list[tuple[Resource, L]]:
        parents = [(Resource(resource.path[:depth]), lease) for depth in range(1, len(resource.path))]
        return [parent for parent in parents if parent in self._found]

    def _make_fence(self, resource: Resource, lease: L) -> Fence:
        # A reference to `self` would make a cycle, and keep a dropped connection from its pool.
        ask = partial(ask_if_held, lease, self._wait)
        fence = Fence(lease.namespace, resource.path, lease.token, ask, self._findings)
        fence.is_covered = bool(self._list_parents(resource, lease))
        return fence

    def _lock(self, resource: Resource, lease: L) -> _Found:
        earlier = self._found.get((resource, lease))
        fence = self._make_fence(resource, lease) if earlier is None else earlier.fence
        fence.is_reused |= lease in ever_borrowed
        previous_lock = fence.lock
        try:
            tokens = self._lock_in_database(fence, lease, None if earlier is None else earlier.tokens)
            last_commit = None if fence.lock is None else find_last_commit(lease, fence.lock.database)
            if earlier is not None and fence.lock != previous_lock and last_commit is not earlier.last_commit:
                raise StaleSnapshot(fence.name)  # noqa: TRY301 - another transaction under this lease came in between
        except BaseException:
            fence.set_lock(None)  # the next check must fail too, in case the caller commits regardless
            raise
        self.transaction.add(lease, fence.lock)
        return earlier or _Found(fence, tokens, last_commit)

    def _lock_in_database(self, fence: Fence, lease: L, earlier: Tokens | None) -> Tokens:
        is_blocked_by = partial(self._guard.is_blocked_by, self._connection, fence)
        try:
            with self.transaction.watching_wait(lease, is_blocked_by), translate_contention(fence.name):
                return self._guard.lock(self._connection, fence, earlier)
        except StaleToken as error:
            with suppress(LessorError):  # the note is only a diagnosis
                if lease.held and fence.ask_if_held():
                    error.add_note(_STILL_HELD)
            raise
        except Exception as error:
            if is_missing_table(error):
                raise BadRequest(f"the table {TABLE} does not exist; {self._setup}") from error
            raise
