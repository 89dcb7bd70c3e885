"""What the migrations of a schema lead to, for every store. They are written for sqlite-utils, and run in memory."""

import sqlite3
from collections.abc import Set as AbstractSet
from functools import cache

import sqlite_utils

from ..core.errors import ForeignDatabase
from .database import Schema
from .failures import damaged

Shape = dict[str, tuple[tuple[str, str, int, int], ...]]


def has_upgraded(schema: Schema, applied: AbstractSet[str], name: str, node: int) -> bool:
    """Return whether the deferred migrations are among those that were applied to a database.

    Raises:
        ForeignDatabase: a newer version of lessor has written the database.
        Corrupt: there are migrations that no version of lessor has.
    """
    known, _ = expected_shape(schema)
    if known < applied:  # a newer version has applied all migrations of this one, and more
        raise ForeignDatabase(
            f"{name} has schema version {len(applied)}, this version of lessor knows {len(known)}: "
            "it was written by a newer one; run that, since there is no way back"
        )
    if applied - known:
        raise damaged(name, node, "its list of migrations is wrong")
    return not schema.deferred or schema.deferred in applied


@cache
def expected_shape(schema: Schema, stop_before: str | None = None) -> tuple[frozenset[str], Shape]:
    """Return the names of a schema's migrations, all or those before one, and the shape of their tables."""
    db = sqlite_utils.Database(memory=True, execute_plugins=False)
    try:
        schema.migrations.apply(db, stop_before=stop_before)
        return frozenset(migration.name for migration in schema.migrations.applied(db)), shape_of(db.conn)
    finally:
        db.close()


def shape_of(connection: sqlite3.Connection) -> Shape:
    """Return tables, views, indexes and triggers with their columns, without those of SQLite and sqlite-utils."""
    names = connection.execute(
        "SELECT type, name FROM sqlite_master"
        " WHERE substr(name, 1, 7) <> 'sqlite_' AND tbl_name <> '_sqlite_migrations'"
    ).fetchall()
    return {
        f"{kind} {name}": tuple(
            connection.execute('SELECT name, type, "notnull", pk FROM pragma_table_info(?)', (name,)).fetchall()
        )
        for kind, name in names
    }


def defaults_of(schema: Schema) -> dict[tuple[str, str], str]:
    """Return the default values, as SQL, of the columns that have one, by table and column."""
    db = sqlite_utils.Database(memory=True, execute_plugins=False)
    try:
        schema.migrations.apply(db)
        return {
            (table, column): default
            for table in db.table_names()
            for column, default in db.execute("SELECT name, dflt_value FROM pragma_table_info(?)", (table,)).fetchall()
            if default is not None
        }
    finally:
        db.close()
