"""Finds the tables that a query reads, from its structure and never from its SQL text."""

from contextlib import suppress
from typing import Any, Final

from sqlalchemy import Table
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.sql import visitors

_CACHE_SIZE: Final = 1000

_cache: Final[dict[object, frozenset[str]]] = {}
"""By SQLAlchemy's own key for compiled statements, because finding the eager joins takes longer than a query."""


def name_table(table: Any) -> str:
    return getattr(table, "fullname", "")


def is_for_update(statement: Any) -> bool:
    return getattr(statement, "_for_update_arg", None) is not None


def list_read_tables(statement: Any) -> frozenset[str]:
    """Return the names of the tables, including those of eager joins."""
    key = statement._generate_cache_key()  # noqa: SLF001 - the execution has already computed it
    if key is None or (tables := _cache.get(key.key)) is None:
        roots = [statement]
        with suppress(AttributeError, SQLAlchemyError):  # it may be no plain select, or compile for only one dialect
            roots += statement.get_final_froms()
        parts = [getattr(part, "table", part) for root in roots for part in visitors.iterate(root)]
        tables = frozenset([part.fullname for part in parts if isinstance(part, Table)])
        if len(_cache) >= _CACHE_SIZE:
            _cache.clear()
        if key is not None:
            _cache[key.key] = tables
    return tables
