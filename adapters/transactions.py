"""What the Django and SQLAlchemy adapters share: leases that last as long as transactions, and fencing them.

The fence, not the lease, protects the data. A transaction locks the fence row before it reads, and the database keeps
that row locked until the transaction ends. A successor therefore either waits for this transaction, or has recorded a
newer token, which stops this one before its first read.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Generic, TypeVar

from ..client.aio.lease import Lease as AsyncLease
from ..client.errors import BadRequest, LessorError, LockMisused
from ..client.resources import ResourceSpec, format_resources, to_resources
from ..client.shared.lease import BaseLease
from ..client.sync.lease import Lease
from ..core.wire.resources import WRITE, Resource, covers
from ..fencing import GuardBusy, PoisonedFence, SqlGuard, StaleSnapshot, StaleToken
from ..fencing.connections import DbApiConnection
from ..fencing.dialects import Dialect
from ..fencing.gate import namespace_prefix
from ..fencing.sql import TABLE, Paramstyle

L = TypeVar("L", bound=Lease | AsyncLease)

_DIALECTS: Final[dict[str, Dialect]] = {
    "sqlite": "sqlite",
    "postgresql": "postgresql",
    "mysql": "mariadb",
    "mariadb": "mariadb",
}

# The error codes of PostgreSQL, MariaDB and SQLite.
_STALE_SNAPSHOT: Final = frozenset({"40001", 1020, "SQLITE_BUSY_SNAPSHOT"})
_DEADLOCK_OR_TIMEOUT: Final = frozenset({"40P01", "55P03", 1205, 1213, "SQLITE_BUSY", "SQLITE_LOCKED_SHAREDCACHE"})
_MISSING_TABLE: Final = frozenset({"42P01", 1146})


def make_guard(database: str, paramstyle: Paramstyle, *, is_mariadb: bool) -> SqlGuard:
    """Return a guard, given a framework's name for the kind of database."""
    if database not in _DIALECTS or (database == "mysql" and not is_mariadb):
        raise BadRequest(f"locked transactions support PostgreSQL, SQLite and MariaDB, but the database is {database}")
    return SqlGuard(_DIALECTS[database], paramstyle)


def exclusive_resources(name: ResourceSpec) -> tuple[Resource, ...]:
    """Return the resources to lock, in the order in which all transactions lock their fence rows."""
    resources = to_resources(name)
    if any(resource.mode != WRITE or not resource.path for resource in resources):
        raise BadRequest(
            "a transaction can only be fenced by exclusive locks on names; pass a name, a path, or a list of write(...)"
        )
    return tuple(sorted(set(resources), key=lambda resource: resource.path))


class TransactionLeases(Generic[L]):
    """The leases of one thread or session, each with the transactions that depend on it.

    Transactions share leases, so that locking a name again, even in another database, does not wait for itself.
    """

    def __init__(self) -> None:
        self._users: dict[L, set[Hashable]] = {}

    def find_missing(self, resources: tuple[Resource, ...]) -> list[Resource]:
        """Return the resources that must still be acquired.

        Raises:
            LockMisused: acquiring them would wait for a lease that is held here.
        """
        missing = [resource for resource in resources if self._find(resource) is None]
        for lease in self._users:
            if any(covers(resource, held) for resource in missing for held in lease.resources):
                raise LockMisused(
                    f"{format_resources(missing)} would wait forever for {lease.name!r}, which this transaction holds; "
                    "lock the shorter path first"
                )
        return missing

    @contextmanager
    def sharing(
        self, transaction: Hashable, resources: tuple[Resource, ...], acquired: L | None
    ) -> Iterator[list[tuple[Resource, L]]]:
        """Yield each resource with its lease. Unless the block fails, the leases then last until `end(transaction)`."""
        try:
            if acquired is not None:
                self._users[acquired] = set()
            pairs = [(resource, lease) for resource in resources if (lease := self._find(resource)) is not None]
            yield pairs
            for _, lease in pairs:
                self._users[lease].add(transaction)
        except BaseException:
            if acquired is not None:
                self._users.pop(acquired, None)
                acquired._release_in_background()  # noqa: SLF001 - package-private
            raise

    def end(self, transaction: Hashable, release: Callable[[L], object]) -> None:
        """Release the leases that only this transaction depended on."""
        for users in self._users.values():
            users.discard(transaction)
        unused = [lease for lease, users in self._users.items() if not users]
        try:
            for lease in unused:
                # The outcome of the transaction is final, and must not look like a failure.
                with suppress(LessorError):
                    release(lease)
        finally:
            for lease in unused:
                del self._users[lease]
                lease._release_in_background()  # noqa: SLF001 - in case of an interruption

    def _find(self, resource: Resource) -> L | None:
        return next((lease for lease in self._users if any(covers(held, resource) for held in lease.resources)), None)


def fence(guard: SqlGuard, connection: DbApiConnection, resource: Resource, lease: BaseLease, *, setup: str) -> int:
    """Lock the resource's fence row and record the lease's token. Return the token that was the newest before.

    `setup` tells the user how to create the fence table.
    """
    lease.check()
    name = fence_name(resource, lease)
    try:
        return guard._admit_compared(connection, name, lease.token)  # noqa: SLF001 - package-private
    except StaleToken as error:
        if not lease.held:
            raise
        raise _ForeignToken(name, lease.token, error.newest) from None
    except LessorError:
        raise
    except Exception as error:
        cause = getattr(error, "orig", None) or error.__cause__ or error  # both frameworks wrap the driver's error
        code = _get_error_code(cause)
        if code in _STALE_SNAPSHOT:
            raise StaleSnapshot(name) from error
        if code in _DEADLOCK_OR_TIMEOUT:
            raise GuardBusy(f"could not lock the fence row of {name!r}: {cause}; retry the transaction") from error
        if code in _MISSING_TABLE or f"no such table: {TABLE}" in str(cause):
            raise BadRequest(f"the table {TABLE} does not exist; {setup}") from error
        raise


def fence_name(resource: Resource, lease: BaseLease) -> str:
    """Return the name of the fence row. For a lease on a single name, this equals `resource_of(lease)`."""
    return namespace_prefix(lease.namespace) + "/".join(resource.path)


class _ForeignToken(PoisonedFence):
    def __str__(self) -> str:
        return (
            f"token {self.token} for {self.name!r} is older than token {self.newest} in the database. "  # noqa: S608
            "If this happens again with a new lease, the database was used with another cluster, such as an earlier "
            f"development server; stop the programs that use that cluster, then run: DELETE FROM {TABLE}"
        )


def _get_error_code(error: Any) -> object:
    if error.args and isinstance(error.args[0], int):  # MariaDB's drivers, whose SQLSTATE is less specific
        return error.args[0]
    return next(filter(None, [getattr(error, name, None) for name in ("sqlstate", "pgcode", "sqlite_errorname")]), None)
