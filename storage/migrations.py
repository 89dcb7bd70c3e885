"""Derives a schema's expected table layout, for any backend, by running its sqlite-utils migrations in memory."""

import sqlite3
from collections.abc import Set as AbstractSet
from contextlib import closing
from functools import cache

import sqlite_utils

from ..core.errors import ForeignDatabase
from .database import Schema
from .failures import corruption_error

Layout = dict[str, tuple[tuple[str, str, int, int], ...]]
"""Maps each database object's "<type> <name>" to its columns, as (name, type, not null, primary key)."""


def is_upgraded(schema: Schema, applied: AbstractSet[str], name: str, node: int) -> bool:
    """Validate a database's applied migrations, and return whether they include the first deferred one.

    Raises:
        ForeignDatabase: the database was written by a newer release.
        Corrupt: the applied migrations do not match any release.
    """
    known, _ = expected_layout(schema)
    if known < applied:  # a newer release applies all of our migrations, plus its own
        raise ForeignDatabase(
            f"{name} has schema version {len(applied)}, but this release of lessor supports only {len(known)}: "
            "it was written by a newer one; use that release, because the schema cannot be downgraded"
        )
    if applied - known:
        raise corruption_error(name, node, "its list of migrations is invalid")
    return not schema.deferred or schema.deferred[0] in applied


@cache
def expected_layout(schema: Schema, stop_before: str | None = None) -> tuple[frozenset[str], Layout]:
    """Return the names of the migrations before `stop_before` (by default, all), and the layout they produce."""
    with closing(sqlite_utils.Database(memory=True, execute_plugins=False)) as db:
        schema.migrations.apply(db, stop_before=stop_before)
        return frozenset(migration.name for migration in schema.migrations.applied(db)), read_layout(db.conn)


def read_layout(connection: sqlite3.Connection) -> Layout:
    """Return a database's tables, views, indexes and triggers, excluding those internal to SQLite and sqlite-utils."""
    objects = connection.execute(
        "SELECT type, name FROM sqlite_master"
        " WHERE substr(name, 1, 7) <> 'sqlite_' AND tbl_name <> '_sqlite_migrations'"
    ).fetchall()
    return {
        f"{kind} {name}": tuple(
            connection.execute('SELECT name, type, "notnull", pk FROM pragma_table_info(?)', (name,)).fetchall()
        )
        for kind, name in objects
    }


def column_defaults(schema: Schema) -> dict[tuple[str, str], str]:
    """Return the default value of each column that has one, as an SQL literal keyed by (table, column)."""
    with closing(sqlite_utils.Database(memory=True, execute_plugins=False)) as db:
        schema.migrations.apply(db)
        return {
            (table, column): default
            for table in db.table_names()
            for column, default in db.execute("SELECT name, dflt_value FROM pragma_table_info(?)", (table,)).fetchall()
            if default is not None
        }
