"""Finds the tables that a query reads, from its structure and never from its SQL text."""

from typing import Any, Final

from sqlalchemy import Table
from sqlalchemy.sql import visitors

_CACHE_SIZE: Final = 1000

_cache: Final[dict[object, frozenset[str]]] = {}
"""By SQLAlchemy's own key for compiled statements, because finding the eager joins takes longer than a query."""


def list_read_tables(statement: Any) -> tuple[frozenset[str], bool]:
    """Return the names of the tables, including those of eager joins, and whether the query locks their rows."""
    key = statement._generate_cache_key()  # noqa: SLF001 - the execution has already computed it
    if key is None or (tables := _cache.get(key.key)) is None:
        roots = [statement, *(statement.get_final_froms() if hasattr(statement, "get_final_froms") else ())]
        parts = [getattr(part, "table", part) for root in roots for part in visitors.iterate(root)]
        tables = frozenset([part.fullname for part in parts if isinstance(part, Table)])
        if len(_cache) >= _CACHE_SIZE:
            _cache.clear()
        if key is not None:
            _cache[key.key] = tables
    return tables, getattr(statement, "_for_update_arg", None) is not None
