"""SQLAlchemy's counterpart of `manage.py adopt_fences`."""

from contextlib import AbstractContextManager
from typing import Any, cast

from sqlalchemy import BindParameter, Connection, CursorResult, bindparam, text

from ..client.errors import BadRequest
from .foreign_tokens import replace_foreign_tokens
from .sqlalchemy.tables import find_tables

__all__ = ["adopt_fences"]


def adopt_fences(connection: Connection) -> int:
    """Make a database that was used with another cluster accept this one's leases. Return how many rows changed.

    First stop the programs that use this database with the other cluster. Former holders stay fenced off.

    It lowers the higher tokens, in all namespaces, to a new one, which it gets by locking a name under `lessor-adopt`.
    A current holder may have to retry. It commits in batches, and can be repeated.

    Args:
        connection: a new connection, because this commits. In asyncio, use `await connection.run_sync(adopt_fences)`,
            which blocks the event loop while it waits for the cluster.
    """
    if not isinstance(cast(object, connection), Connection) or connection.in_transaction():
        raise BadRequest(
            "adopt_fences commits in batches; pass a new connection, or use `await connection.run_sync(adopt_fences)`"
        )
    # This turns autocommit off, in which the rows would not stay locked.
    connection.execution_options(
        isolation_level="SERIALIZABLE" if connection.dialect.name == "sqlite" else "READ COMMITTED"
    )
    with connection.begin():
        tables = find_tables(connection)
    return sum(replace_foreign_tokens(_Rows(connection, table)) for table in tables)


class _Rows:
    def __init__(self, connection: Connection, table: str) -> None:
        self._connection = connection
        self._table = table

    def transaction(self) -> AbstractContextManager[object]:
        return self._connection.begin()

    def names_above(self, token: int) -> list[Any]:
        return list(self._execute("SELECT name FROM {} WHERE token > :token", token=token).scalars())

    def lock(self, names: list[Any]) -> None:
        self._execute("UPDATE {} SET token = token WHERE name IN :names", names=names)

    def lower(self, names: list[Any], token: int) -> int:
        update = "UPDATE {} SET token = :token WHERE name IN :names AND token > :token"
        return self._execute(update, names=names, token=token).rowcount

    def _execute(self, template: str, **values: Any) -> CursorResult[Any]:
        parameters: list[BindParameter[Any]] = [bindparam(key, expanding=key == "names") for key in values]
        return self._connection.execute(text(template.format(self._table)).bindparams(*parameters), values)
