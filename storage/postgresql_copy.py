"""Copies a stopped node's tables from PostgreSQL into SQLite files, using a read-only session.

No Paxos promises depend on this session, so the server may be a standby or have settings that a node would reject.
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
from .migrations import expected_layout
from .postgresql import LOCK_CLASS, LOCK_IDS, LOCK_TIMEOUT_S, connect
from .postgresql_types import register_types
from .postgresql_url import PostgresqlUrl


def copy_to_sqlite(url: PostgresqlUrl, schemas: Iterable[Schema], target: Path) -> dict[str, int]:
    """Write one SQLite file per schema into `target`, at the schema version that the database currently has.

    Return the number of commits that the database has for each kind of schema.

    Raises:
        ForeignDatabase: the database is in use by a node, has no lessor tables, or was written by a newer release.
        StorageFailed: the database cannot be read.
    """
    try:
        with connect(url, application_name="lessor backup", target_session_attrs="any") as session:
            register_types(session)
            session.execute("SET default_transaction_read_only = on")
            session.execute(f"SET lock_timeout = '{LOCK_TIMEOUT_S}s'")
            for lock_id in LOCK_IDS.values():
                session.execute("SELECT pg_advisory_lock_shared(%s::int, %s::int)", (LOCK_CLASS, lock_id))
            session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")  # a standby may still be replaying commits
            return {schema.kind: _copy_schema(session, url, schema, target / f"{schema.kind}.db") for schema in schemas}
    except LockNotAvailable:
        raise ForeignDatabase(f"{url} is in use by a node; stop that node first") from None
    except UndefinedTable:
        raise ForeignDatabase(f"{url} has no lessor tables; point --store at this node's database") from None
    except psycopg.Error as error:
        reason = " ".join(str(error).split())
        raise StorageFailed(f"cannot read {url}: {reason}; start the server or correct --store") from error


def _copy_schema(session: psycopg.Connection[Any], url: PostgresqlUrl, schema: Schema, path: Path) -> int:
    def select(columns: str, table: str) -> psycopg.Cursor[Any]:
        return session.cursor(binary=True).execute(f"SELECT {columns} FROM lessor_{schema.kind}.{table}")  # noqa: S608 - constants

    applied = {name for (name,) in select("name", "migrations")}
    known, _ = expected_layout(schema)
    if applied - known:
        raise ForeignDatabase(f"{url} was written by a newer release of lessor; use that release")
    stop_before = min(known - applied, default=None)  # migration names sort chronologically
    with closing(sqlite_utils.Database(path, execute_plugins=False)) as db:
        schema.migrations.apply(db, stop_before=stop_before)
        for qualified_name, columns in expected_layout(schema, stop_before)[1].items():
            _, table = qualified_name.split()
            names = ", ".join(f'"{name}"' for name, *_ in columns)
            insert = f"INSERT INTO {table} ({names}) VALUES ({', '.join('?' * len(columns))})"  # noqa: S608 - constants
            with db.conn:
                db.conn.executemany(insert, select(names, table))
    return max((int(count) for (count,) in select("count", "commits")), default=0)
