"""Row operations for the SQL backends, in the SQL subset that SQLite and PostgreSQL share, with `?` placeholders."""

# ruff: noqa: S608 - table and column names are constants

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Protocol

from ..core.wire.codec import INT_MAX
from .database import Database, Row, Rows, Table


class SqlCursor(Protocol):
    """The subset of a DB-API cursor that the storage layer uses."""

    @property
    def rowcount(self) -> int:
        """The number of affected rows, or -1 if it is not known yet."""

    def fetchone(self) -> Any: ...

    def fetchall(self) -> list[Any]: ...

    def __iter__(self) -> Iterator[Any]: ...

    def close(self) -> None: ...


class SqlConnection(Protocol):
    """The subset of `sqlite3.Connection` that both backends provide."""

    def execute(self, statement: str, parameters: Sequence[Any] = ..., /) -> SqlCursor: ...

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> object: ...


class SqlDatabase(Database):
    """A `Database` whose tables are SQL tables."""

    connection: SqlConnection

    def rows(self, table: Table, first: int = -INT_MAX - 1, last: int = INT_MAX) -> Rows:
        columns, key = ", ".join(quote_columns(table)), f'"{table.key}"'
        query = f"SELECT {columns} FROM {table.name} WHERE {key} BETWEEN ? AND ? ORDER BY {key}"
        return self.connection.execute(query, (first, last))

    def last_key(self, table: Table) -> int:
        return int(self.connection.execute(f'SELECT coalesce(max("{table.key}"), 0) FROM {table.name}').fetchone()[0])

    def sum_checksums(self, table: Table, first: int, last: int) -> int:
        query = (
            f'SELECT CAST(coalesce(sum(checksum), 0) AS BIGINT) FROM {table.name} WHERE "{table.key}" BETWEEN ? AND ?'
        )
        return int(self.connection.execute(query, (first, last)).fetchone()[0])

    def put(self, table: Table, row: Row) -> None:
        self.connection.execute(build_upsert(table), row)

    def put_many(self, table: Table, rows: Iterable[Row]) -> None:
        self.connection.executemany(build_upsert(table), rows)

    def delete_many(self, table: Table, keys: Iterable[int]) -> None:
        self.connection.executemany(f'DELETE FROM {table.name} WHERE "{table.key}" = ?', [(key,) for key in keys])

    def delete_upto(self, table: Table, last: int) -> int:
        return max(0, self.connection.execute(f'DELETE FROM {table.name} WHERE "{table.key}" <= ?', (last,)).rowcount)

    def clear(self, table: Table) -> None:
        self.connection.execute(f"DELETE FROM {table.name}")


def quote_columns(table: Table) -> list[str]:
    return [f'"{column}"' for column in (*table.columns, "checksum")]


@cache
def build_upsert(table: Table) -> str:
    names = quote_columns(table)
    assignments = ", ".join(f"{name} = excluded.{name}" for name in names[1:])
    return (
        f"INSERT INTO {table.name} ({', '.join(names)}) VALUES ({', '.join('?' * len(names))}) "
        f"ON CONFLICT ({names[0]}) DO UPDATE SET {assignments}"
    )
