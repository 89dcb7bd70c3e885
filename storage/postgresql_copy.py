"""Copies the tables of a stopped node from PostgreSQL into SQLite files, in a session that cannot write.

The session makes no promise, so the server may be a standby, or one that a node would refuse.
"""

from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import sqlite_utils
from psycopg.errors import LockNotAvailable, UndefinedTable

from ..core.errors import ForeignDatabase
from .database import Schema
from .failures import StorageFailed
from .migrations import expected_shape
from .postgresql import LOCK_CLASS, LOCK_WAIT_S, LOCKS, connect
from .postgresql_types import register_types
from .postgresql_url import PostgresqlUrl


def copy_to_sqlite(url: PostgresqlUrl, schemas: Iterable[Schema], into: Path) -> None:
    """Write one file for each schema, as the release that last used the database would have written it.

    Raises:
        ForeignDatabase: a node uses the database, it has no tables of a node, or a newer release has written them.
        StorageFailed: it cannot be read.
    """
    try:
        with connect(url, application_name="lessor backup", target_session_attrs="any") as session:
            register_types(session)
            session.execute("SET default_transaction_read_only = on")
            session.execute(f"SET lock_timeout = '{LOCK_WAIT_S}s'")
            for lock in LOCKS.values():
                session.execute("SELECT pg_advisory_lock_shared(%s::int, %s::int)", (LOCK_CLASS, lock))
            session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")  # a standby may still be replaying commits
            for schema in schemas:
                _copy_schema(session, url, schema, into / f"{schema.kind}.db")
    except LockNotAvailable:
        raise ForeignDatabase(f"{url} is in use by a node: stop that node first") from None
    except UndefinedTable:
        raise ForeignDatabase(f"{url} lacks the tables of a node: give --store the database of this node") from None
    except psycopg.Error as error:
        why = " ".join(str(error).split())
        raise StorageFailed(f"cannot read {url}: {why}; start the server, or correct --store") from error


def _copy_schema(session: "psycopg.Connection[Any]", url: PostgresqlUrl, schema: Schema, path: Path) -> None:
    def select(columns: str, table: str) -> "psycopg.Cursor[Any]":
        return session.cursor(binary=True).execute(f"SELECT {columns} FROM lessor_{schema.kind}.{table}")  # noqa: S608 - constants

    applied = {name for (name,) in select("name", "migrations")}
    known, _ = expected_shape(schema)
    if applied - known:
        raise ForeignDatabase(f"{url} was written by a newer release of lessor: use that release")
    stop_before = min(known - applied, default=None)  # their names are numbered
    with closing(sqlite_utils.Database(path, execute_plugins=False)) as copy:
        schema.migrations.apply(copy, stop_before=stop_before)
        for title, columns in expected_shape(schema, stop_before)[1].items():
            _, table = title.split()
            names = ", ".join(f'"{name}"' for name, *_ in columns)
            insert = f"INSERT INTO {table} ({names}) VALUES ({', '.join('?' * len(columns))})"  # noqa: S608 - constants
            with copy.conn:
                copy.conn.executemany(insert, select(names, table))
