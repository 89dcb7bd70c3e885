"""Finds the fence tables that a SQLAlchemy connection must use."""

from typing import Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Dialect, inspect

from ..fencing.sql import TABLE

declared_schemas: Final[set[str | None]] = {None}
"""The schemas in which `fence_table` has put the table. A connection does not know which metadata describes it."""

# An engine shares its dialect with the copies that `execution_options` makes, and with nothing else.
_found: Final[WeakKeyDictionary[Dialect, dict[frozenset[str], list[str]]]] = WeakKeyDictionary()


def find_tables(connection: Connection) -> list[str]:
    """Return the tables' names, quoted for `text`. This may take the transaction's snapshot.

    There is usually one. If there are more, other processes may know of only some, so all of them must be fenced.
    """
    translation = connection.get_execution_options().get("schema_translate_map") or {}
    schemas = frozenset(filter(None, (translation.get(schema, schema) for schema in declared_schemas.copy())))
    if not schemas:
        return [TABLE]
    found = _found.setdefault(connection.dialect, {})
    if not found.get(schemas):
        found[schemas] = _search(connection, schemas)
    return found[schemas] or [_qualify(connection, min(schemas))]  # using it reports that it is missing


def _search(connection: Connection, schemas: frozenset[str]) -> list[str]:
    inspector = inspect(connection)
    found = [name for name in sorted(schemas & set(inspector.get_schema_names())) if inspector.has_table(TABLE, name)]
    tables = [_qualify(connection, schema) for schema in found]
    if inspector.default_schema_name not in found and inspector.has_table(TABLE):
        tables.insert(0, TABLE)
    return tables


def _qualify(connection: Connection, schema: str) -> str:
    quoted = connection.dialect.identifier_preparer.quote_schema(schema)
    if quoted.count("%") > schema.count("%"):
        quoted = quoted.replace("%%", "%")  # `text` escapes them too
    return quoted.replace(":", r"\:") + f".{TABLE}"
