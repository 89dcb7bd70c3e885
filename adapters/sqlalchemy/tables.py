"""Finds the fence tables that a SQLAlchemy connection must use."""

from typing import Final
from weakref import WeakKeyDictionary

from sqlalchemy import (
    VARBINARY,
    BigInteger,
    Column,
    Connection,
    Dialect,
    Index,
    MetaData,
    Table,
    Text,
    event,
    inspect,
    literal_column,
)

from ...fencing.gate import NAME_BYTES_MAX
from ...fencing.paths import INDEX
from ...fencing.sql import TABLE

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


def fence_table(metadata: MetaData) -> Table:
    """Add the fence table to `metadata`, so that `create_all` and Alembic create it along with your own tables.

    The table follows `MetaData(schema=...)` and `schema_translate_map`. Each engine looks it up once, and uses every
    one that it finds there or in the default schema.
    """
    name_type = Text().with_variant(VARBINARY(NAME_BYTES_MAX), "mysql", "mariadb")
    declared_schemas.add(metadata.schema)
    # A migration builds a Table object of its own, which only a listener on the class can see.
    if not event.contains(Table, "after_create", _complete_table):
        event.listen(Table, "after_create", _complete_table)
    key = f"{metadata.schema}.{TABLE}" if metadata.schema else TABLE
    if key in metadata.tables:
        return metadata.tables[key]
    return Table(
        TABLE,
        metadata,
        Column("name", name_type, primary_key=True),
        Column("token", BigInteger, nullable=False),
        Index(INDEX, "name", postgresql_ops={"name": "text_pattern_ops"}),
    )


def _complete_table(table: Table, connection: Connection, **_: object) -> None:
    """Add what Alembic cannot express in a generated migration."""
    if table.name != TABLE:
        return
    # The floor row, which the first transactions would otherwise compete to add.
    connection.execute(table.insert().inline().values(name=literal_column("''"), token=literal_column("0")))
