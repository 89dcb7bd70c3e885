"""The storage backends that the journal and lease table tests run against."""

from typing import Final

import pytest

from lessor.storage.postgresql_url import PostgresqlUrl

from ..support import postgres

on_each_store: Final = pytest.mark.parametrize(
    "directory", ["sqlite", pytest.param("postgresql", marks=pytest.mark.deep)], indirect=True
)
"""Marks tests of behavior common to all backends. Unmarked tests inspect the SQLite files."""


def postgres_url(host: str, database: str = postgres.DATABASE, **params: str) -> PostgresqlUrl:
    """Return the URL of a database on the test server."""
    pairs = {"host": host, **params}
    return PostgresqlUrl.parse(
        f"postgresql://{postgres.USER}:unused@/{database}?"
        + "&".join(f"{name}={value}" for name, value in pairs.items())
    )
