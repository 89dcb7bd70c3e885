"""The fences of a locked transaction.

The fence, not the lease, protects the data. A transaction locks its fence before it reads, and the database keeps that
locked until the transaction ends. A successor therefore either waits for this transaction, or has recorded a newer
token, which keeps this one from committing.
"""

from contextlib import suppress
from functools import partial
from typing import Final, Generic

from ..client.errors import BadRequest, LessorError
from ..core.wire.resources import Resource
from ..fencing import GuardBusy, StaleToken
from ..fencing.connections import DbApiConnection
from ..fencing.dialects import Dialect
from ..fencing.driver_errors import is_missing_table, translate_contention, was_rolled_back
from ..fencing.paths import PATH_GUARDS, Fence, PathGuard, Tokens
from ..fencing.sql import TABLE, Paramstyle
from .borrowed_leases import AwaitResult, ask_if_held, check_before_commit, ever_borrowed
from .transactions import L

_DIALECTS: Final[dict[str, Dialect]] = {
    "sqlite": "sqlite",
    "postgresql": "postgresql",
    "mysql": "mariadb",
    "mariadb": "mariadb",
}

_DEADLOCK_RETRIES: Final = 10
"""One transaction survives each deadlock, so a further one takes another rollback."""

_OTHER_CLUSTER: Final = (
    "The lease is still held, so unless its row has just been pruned, the tokens in this database are another "
    "cluster's. Check that this is the right database and cluster. If so, stop the programs that use it with the "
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


class Fences(Generic[L]):
    """The paths that one transaction has fenced."""

    def __init__(
        self, guard: PathGuard, connection: DbApiConnection, *, setup: str, wait: AwaitResult | None = None
    ) -> None:
        """`setup` tells the user how to create the fence table. An asyncio connection needs `wait`."""
        self._guard = guard
        self._connection = connection
        self._setup = setup
        self._wait = wait
        self._found: dict[tuple[Resource, L], tuple[Fence, Tokens]] = {}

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
        for resource, lease in pairs:
            for depth in range(1, len(resource.path)):  # if it was unlocked, the new row would look like a successor's
                if (parent := Resource(resource.path[:depth]), lease) in self._found:
                    self._lock(parent, lease)
        found = {pair: self._lock(*pair) for pair in pairs}
        for _, lease in pairs:
            lease.check()  # the database may have kept it waiting
        self._found |= found

    def verify(self) -> None:
        """Check the fences before a commit, and fail if another holder has committed in the meantime.

        They may have been unlocked by a rollback to a savepoint, by a deadlock, or by a statement that commits.
        """
        self.check_borrowed()
        for resource, lease in self._found:
            self._lock(resource, lease)
        if fences := [fence for fence, _ in self._found.values()]:
            with translate_contention(fences[0].name):
                self._guard.prepare_commit(self._connection, fences)

    def check_borrowed(self) -> None:
        for _, lease in self._found:
            if lease in ever_borrowed:
                check_before_commit(lease)

    def _make_fence(self, resource: Resource, lease: L) -> Fence:
        # A reference to `self` would make a cycle, and keep a dropped connection from its pool.
        return Fence(lease.namespace, resource.path, lease.token, partial(ask_if_held, lease, self._wait))

    def _lock(self, resource: Resource, lease: L) -> tuple[Fence, Tokens]:
        fence, earlier = self._found.get((resource, lease)) or (self._make_fence(resource, lease), None)
        fence.is_reused = lease in ever_borrowed
        try:
            with translate_contention(fence.name):
                return fence, self._guard.lock(self._connection, fence, earlier)
        except StaleToken as error:
            with suppress(LessorError):  # the note is only a diagnosis
                if lease.held and fence.is_held():
                    error.add_note(_OTHER_CLUSTER)
            raise
        except Exception as error:
            if is_missing_table(error):
                raise BadRequest(f"the table {TABLE} does not exist; {self._setup}") from error
            raise
