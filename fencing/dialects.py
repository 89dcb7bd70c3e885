"""The SQL that a guard sends to each kind of database.

The table has one *fence row* per name, with the newest token. A token of 0 means the same as a missing row. The row
with the empty name is the *floor*: the newest token of all pruned rows. It stands in for every missing row.
"""

from typing import Final, Literal

from ..core.value import value
from .gate import NAME_BYTES_MAX

Dialect = Literal["sqlite", "postgresql", "mariadb"]

FLOOR: Final = ""

MARKER: Final = "/\U0010ffff".encode()
"""The suffix of a marker row (see `paths`). It ends in the last code point; see `escape_marker`."""
_IS_MARKER: Final = f"token = 0 AND RIGHT(name, {len(MARKER)}) = X'{MARKER.hex()}'"

READ: Final = "SELECT token FROM {table} WHERE name = {name}"
READ_NEWEST: Final = "SELECT coalesce(max(token), 0) FROM {table} WHERE name <> ''"
PRUNE_CUTOFF: Final = "SELECT token FROM {table} WHERE name <> '' ORDER BY token DESC LIMIT 1 OFFSET {keep}"
PRUNE_LIST: Final = (
    "SELECT name, token, {version} FROM {table} AS fence WHERE name <> '' AND token <= {cutoff}{keep} "
    "ORDER BY token LIMIT {size}"
)
LIST_MARKERS: Final = f"SELECT name FROM {{table}} WHERE {_IS_MARKER}"
ANY_BELOW: Final = "SELECT 1 FROM {table} WHERE name >= {low} AND name < UNHEX({high}) LIMIT 1"
DELETE_MARKER: Final = "DELETE FROM {table} WHERE name = UNHEX({name})"


@value
class Statements:
    """Templates for one dialect. The parameters are `name` and `token`."""

    schema: str
    create: tuple[str, ...]
    """Creates the table, even if other connections do so at the same time.

    Also adds the floor, because transactions on different names would block each other while one of them adds it.
    """
    lock: str
    """Locks the row until the transaction ends, inserting it with token 0 if necessary."""
    read_locked: str
    """Returns the locked row's token, and whether a transaction is open. PEP 249 makes `rowcount` unreliable."""
    read_floor: str
    """Returns the floor, if any. Except on InnoDB, it never returns an outdated one from a snapshot."""
    store: str
    limit_lock_waits: tuple[str, str]
    """Runs at the start and end of a transaction, so that it waits at most `seconds` for each lock."""
    delete: str = "DELETE FROM {table} WHERE %s"
    """Takes a condition on some names. It must not lock other rows."""
    keep: str = ""
    """Exempts rows from `PRUNE_LIST`: the markers of `paths`, and the rows that they mark."""
    version: str = "token"
    """Shows whether a row has changed. On PostgreSQL, successors rely on the new version of an unchanged token too."""


_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS {table} (name TEXT NOT NULL PRIMARY KEY, token BIGINT NOT NULL)"
_UPSERT: Final = (
    "INSERT INTO {table} (name, token) VALUES ({name}, {token}) ON CONFLICT (name) DO UPDATE SET token = excluded.token"
)
# PostgreSQL locks the conflicting row even if the WHERE clause is false, and writes no new row version.
_LOCK: Final = (
    "INSERT INTO {table} (name, token) VALUES ({name}, 0) ON CONFLICT (name) DO UPDATE SET token = 0 WHERE 0 = 1"
)
_READ_FLOOR: Final = "SELECT token FROM {table} WHERE name = ''"

# A binary type, because the text types ignore case or trailing spaces and so would merge different names.
_MARIADB_SCHEMA: Final = (
    f"CREATE TABLE IF NOT EXISTS {{table}} (name VARBINARY({NAME_BYTES_MAX}) NOT NULL PRIMARY KEY, "
    "token BIGINT NOT NULL) ENGINE = InnoDB"
)
INSERT_IGNORE: Final = (
    "/*M! SET STATEMENT max_error_count = 0 FOR */ INSERT /*+ SET_VAR(max_error_count = 0) */ IGNORE INTO {table} "
    "(name, token) VALUES "
)
"""Locks an existing row in shared mode. The comments drop the warning about it, on MariaDB and on MySQL."""
ADD_FLOOR: Final = f"{INSERT_IGNORE}('', 0)"
LOCK_FLOOR_IF: Final = (
    "SELECT token FROM {table} FORCE INDEX (PRIMARY) WHERE name >= '' AND name <= '' AND %s LOCK IN SHARE MODE"
)
"""A range of one row, because a lookup by `=` keeps its lock even if the row fails the condition."""

STATEMENTS: Final[dict[Dialect, Statements]] = {
    "sqlite": Statements(
        schema=_SCHEMA,
        create=(_SCHEMA,),
        lock=_LOCK,
        read_locked="SELECT token, 1 FROM {table} WHERE name = {name}",
        read_floor=_READ_FLOOR,
        store=_UPSERT,
        limit_lock_waits=("", ""),  # there is only one lock
    ),
    "postgresql": Statements(
        schema=_SCHEMA,
        # IF NOT EXISTS does not see a table that another transaction is still creating.
        create=(
            (
                "DO $$ BEGIN IF to_regclass('{table}') IS NULL THEN "
                f"{_SCHEMA}; INSERT INTO {{table}} VALUES ('', 0); END IF; "
                "EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN END $$"
            ),
        ),
        lock=_LOCK,
        # An old snapshot shows a pruned row next to the one just inserted, hence `min`. A transaction ID is assigned on
        # the first write, so if there is none after the INSERT, the connection is in autocommit mode.
        read_locked="SELECT min(token), txid_current_if_assigned() IS NOT NULL FROM {table} WHERE name = {name}",
        # The INSERT fails with a serialization error if the floor has been added or changed since the snapshot.
        read_floor="WITH probe AS (INSERT INTO {table} (name, token) SELECT '', 0 "
        "WHERE current_setting('transaction_isolation') IN ('repeatable read', 'serializable') "
        f"ON CONFLICT (name) DO NOTHING) {_READ_FLOOR}",
        store=_UPSERT,
        limit_lock_waits=("SET LOCAL lock_timeout = '{seconds}s'", ""),
        # A long job's row is both the oldest and nearly always locked.
        delete="DELETE FROM {table} WHERE name IN (SELECT name FROM {table} WHERE %s FOR UPDATE SKIP LOCKED)",
        version="CAST(xmin AS text)",
    ),
    "mariadb": Statements(
        schema=_MARIADB_SCHEMA,
        create=(_MARIADB_SCHEMA, ADD_FLOOR),
        lock="INSERT INTO {table} (name, token) VALUES ({name}, 0) ON DUPLICATE KEY UPDATE token = token",
        # MySQL ignores the comment. It cannot report a transaction that was begun explicitly in autocommit mode.
        read_locked="SELECT token, /*M! @@in_transaction OR */ NOT @@autocommit "
        "FROM {table} WHERE name = {name} FOR UPDATE",
        keep=f" AND NOT ({_IS_MARKER}) "
        f"AND NOT EXISTS (SELECT 1 FROM {{table}} AS marker WHERE marker.name = CONCAT(fence.name, X'{MARKER.hex()}'))",
        read_floor=_READ_FLOOR,
        store="INSERT INTO {table} (name, token) VALUES ({name}, {token}) ON DUPLICATE KEY UPDATE token = {token}",
        delete="DELETE {table} FROM {table} FORCE INDEX (PRIMARY) WHERE %s",
        limit_lock_waits=(
            "SET @lessor_timeout = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = {seconds}",
            "SET innodb_lock_wait_timeout = @lessor_timeout",
        ),
    ),
}
