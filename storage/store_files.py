"""The files in a data directory that show where its journal is. A directory can never switch backends."""

from pathlib import Path
from typing import Final

from .postgresql_url import PostgresqlUrl
from .store_spec import CustomStore

COMMITS_FILE: Final = "commits"
"""Exists if the journal is not in SQLite. See `commit_positions.py`."""

NAME_FILE: Final = "store.name"
"""Exists if the journal is in a key-value store. The name in it is only quoted in errors, since a store may be renamed;
what identifies a store is the owner recorded in it."""

STORE_DIRECTORY: Final = "store"
"""The subdirectory for a key-value store's own files."""


def read_store_name(directory: Path) -> str:
    """Return the name of the key-value store that the directory was created with."""
    try:
        return (directory / NAME_FILE).read_text(encoding="utf-8", errors="replace").strip() or "unknown"
    except OSError:
        return "unknown"


def describe_store_mismatch(directory: Path, store: PostgresqlUrl | CustomStore | None) -> str:
    """Say which kind of `--store` the directory needs. Return "" if it needs none, or if `store` is of that kind."""
    if (directory / NAME_FILE).exists():
        if not isinstance(store, CustomStore):
            return (
                f"{directory} belongs to a node whose journal is in the key-value store {read_store_name(directory)}; "
                "pass that store in --store"
            )
    elif (directory / COMMITS_FILE).exists() and not isinstance(store, PostgresqlUrl):
        return f"{directory} belongs to a node whose journal is in a PostgreSQL database; pass its URL in --store"
    return ""
