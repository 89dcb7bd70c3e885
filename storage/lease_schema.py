"""The columns of the lease tables, and the migrations that create them. Their names are stored, so none may change."""

from typing import Final

import sqlite_utils

from ..core.wire import versions
from . import event_archive, event_table, interval_table
from .database import define_schema

REQUIRED_BY_VERSION: Final = {
    "m002_state_version_2": versions.REASON_CODES,
    "m006_byte_quotas": versions.BYTE_QUOTAS,
    "m008_holders": versions.HOLDER_IDENTITY,
    "m009_backlog": versions.BOUNDED_WORK,
    "m010_event_archive": versions.EVENT_ARCHIVE,
    "m011_start_revision": versions.START_REVISION,
    "m012_marks": versions.MARKS,
    "m013_waiting": versions.POOL_WAITS,
    "m014_verifiers": versions.DEATH_REPORTS,
    "m015_clock_tokens": versions.CLOCK_TOKENS,
    "m016_idempotency_keys": versions.IDEMPOTENCY_KEYS,
}
"""The state version that requires each deferred migration. Below that version, a node can still be downgraded."""

SCHEMA: Final = define_schema("leases", irreplaceable=False, deferred=tuple(REQUIRED_BY_VERSION))

HEADER_COLUMNS: Final[dict[str, type]] = {
    "id": int, "applied_upto": int, "clock_ms": int, "base_ms": int, "term_counter": int, "term_node": int,
    "last_token": int, "last_claim": int, "last_session": int, "revision": int, "last_item": int,
    "rows": int, "rows_sum": int, "snapshot_upto": int,
}  # fmt: skip
RECORD_COLUMNS: Final[dict[str, dict[str, type]]] = {
    "sessions": {
        "session": int, "key": bytes, "timeout_ms": int, "description": str, "expires_at_ms": int, "acked_below": int,
        "refused_below": int, "replies": bytes, "namespace": str, "attach": int,
    },
    "claims": {
        "claim": int, "namespace": str, "resources": str, "holder": str, "data": bytes, "session": int, "detached": int,
        "ttl_ms": int, "since_ms": int, "token": int, "ends_at_ms": int, "max_hold_ms": int, "hold_until_ms": int,
        "chain": int, "watermark": int,
    },
    "lapses": {
        "number": int, "claim": int, "namespace": str, "resources": str, "holder": str, "token": int, "since_ms": int,
        "ended_at_ms": int, "closed_until_ms": int, "why": str,
    },
    "semaphores": {"number": int, "namespace": str, "path": str, "limit": int, "data": bytes},
    "pins": {"number": int, "namespace": str, "path": str, "entities": str},
    "registers": {"number": int, "namespace": str, "path": str, "version": int, "token": int, "data": bytes},
    "namespaces": {"number": int, "name": str, "config": str},
}  # fmt: skip
"""The columns of each record type, in field order. The first column is the record ID. Each row of `lapses` describes a
lease that ended without being released."""

MARK_COLUMNS: Final[dict[str, type]] = {
    "token": int, "namespace": str, "path": str, "units": int, "since_ms": int, "ends_at_ms": int, "holder": str,
    "data": bytes, "claim": int, "session": int, "owner": str,
}  # fmt: skip

POOL_COLUMNS: Final[dict[str, type]] = {"number": int, "namespace": str, "resources": str, "owner": str}

KEY_COLUMNS: Final[dict[str, type]] = {
    "number": int, "namespace": str, "key": bytes, "fingerprint": bytes, "claim": int, "listeners": str, "token": int,
    "ends_at_ms": int, "owner": str,
}  # fmt: skip

RENEWAL_COLUMNS: Final[dict[str, type]] = {"number": int, "ends_at_ms": int, "claims": str}

VERSION_10_COLUMNS: Final[dict[str, dict[str, int | str]]] = {
    "sessions": {"unresponsive_since_ms": 0, "grace_ends_ms": 0},
    "claims": {
        "pool": 0, "picked": 0, "hopeless": 0, "orphaned": 0, "unresponsive_since_ms": 0, "windows_ms": "[]",
        "queues": 0,
    },
}  # fmt: skip
"""The columns added by state version 10, with their defaults."""

RESULT_COLUMNS: Final = {"fingerprint": b"", "result": b""}
"""The columns that state version 10 adds to the marks."""


def _create_table(db: sqlite_utils.Database, name: str, columns: dict[str, type]) -> None:
    key, *other_columns = columns
    db.table(name).create({**columns, "checksum": int}, pk=key, not_null={*other_columns, "checksum"})


@SCHEMA.migrations()
def m001_lease_state(db: sqlite_utils.Database) -> None:
    """Create one table per record type, and the single-row header table."""
    for name, columns in ({"header": HEADER_COLUMNS} | RECORD_COLUMNS).items():
        _create_table(db, name, columns)


@SCHEMA.migrations()
def m002_state_version_2(db: sqlite_utils.Database) -> None:
    """Add the columns required by state version 2."""
    db.table("header").add_column("version", int, not_null_default=versions.FIRST)
    db.table("header").add_column("cluster", int, not_null_default=0)
    db.table("lapses").add_column("cause", str, not_null_default="")


@SCHEMA.migrations()
def m003_events(db: sqlite_utils.Database) -> None:
    """Add the table of recent events."""
    event_table.create(db)


@SCHEMA.migrations()
def m004_members(db: sqlite_utils.Database) -> None:
    """Add the membership column. As of state version 3, log entries can change the membership."""
    db.table("header").add_column("members", str, not_null_default="")


@SCHEMA.migrations()
def m005_owners(db: sqlite_utils.Database) -> None:
    """Add the `owner` column to sessions and claims. Quotas use it as of state version 3."""
    for table in ("sessions", "claims"):
        db.table(table).add_column("owner", str, not_null_default="")


@SCHEMA.migrations()
def m006_byte_quotas(db: sqlite_utils.Database) -> None:
    """Add the `owner` column to the remaining record types. Byte quotas use it as of state version 4."""
    for table in ("lapses", "semaphores", "pins", "registers"):
        db.table(table).add_column("owner", str, not_null_default="")


@SCHEMA.migrations()
def m007_intervals(db: sqlite_utils.Database) -> None:
    """Add the tables of recent holds and waits. This is deferred along with the previous migration."""
    interval_table.create(db)


@SCHEMA.migrations()
def m008_holders(db: sqlite_utils.Database) -> None:
    """Add the table and columns required by state version 5."""
    _create_table(db, "renewals", RENEWAL_COLUMNS)
    for column in ("last_session", "last_attach", "unconfirmed"):
        db.table("claims").add_column(column, int, not_null_default=0)


@SCHEMA.migrations()
def m009_backlog(db: sqlite_utils.Database) -> None:
    """Add the columns for unfinished work, which state version 6 requires."""
    db.table("header").add_column("sweeps", str, not_null_default="")
    db.table("header").add_column("grant_from", int, not_null_default=0)


@SCHEMA.migrations()
def m010_event_archive(db: sqlite_utils.Database) -> None:
    """Add the tables of older events."""
    event_archive.create(db)


@SCHEMA.migrations()
def m011_start_revision(db: sqlite_utils.Database) -> None:
    """Add the revision that a restored cluster began with."""
    db.table("header").add_column("start_revision", int, not_null_default=0)


@SCHEMA.migrations()
def m012_marks(db: sqlite_utils.Database) -> None:
    """Add the table and the column that state version 9 requires."""
    _create_table(db, "marks", MARK_COLUMNS)
    db.table("claims").add_column("mark_ms", int, not_null_default=0)


@SCHEMA.migrations()
def m013_waiting(db: sqlite_utils.Database) -> None:
    """Add the table and the columns that state version 10 requires."""
    _create_table(db, "pools", POOL_COLUMNS)
    for column in RESULT_COLUMNS:  # `add_column` would make the default a string
        db.execute(f"ALTER TABLE marks ADD COLUMN {column} BLOB NOT NULL DEFAULT X''")
    for table, columns in VERSION_10_COLUMNS.items():
        for column, default in columns.items():
            db.table(table).add_column(column, type(default), not_null_default=default)


@SCHEMA.migrations()
def m014_verifiers(db: sqlite_utils.Database) -> None:
    """Add the columns that state version 11 requires."""
    for table in ("sessions", "claims"):
        db.table(table).add_column("verifier", int, not_null_default=0)


@SCHEMA.migrations()
def m015_clock_tokens(db: sqlite_utils.Database) -> None:
    """Add the column that state version 12 requires."""
    db.table("header").add_column("tokens_may_lag", int, not_null_default=0)


@SCHEMA.migrations()
def m016_idempotency_keys(db: sqlite_utils.Database) -> None:
    """Add the table that state version 13 requires."""
    _create_table(db, "idempotency_keys", KEY_COLUMNS)
