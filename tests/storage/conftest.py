"""Fixtures of the storage tests: a data directory and its store."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lessor.storage.directory import DataDirectory, Identity

from ..support import postgres
from .histories import ALICE
from .stores import MemoryStore, lmdb_store, postgres_url


@pytest.fixture
def identity() -> Identity:
    return ALICE


@pytest.fixture
def server(postgres_host: str) -> str:
    """The socket directory of a PostgreSQL server that holds no node data."""
    psycopg = pytest.importorskip("psycopg")
    with psycopg.connect(host=postgres_host, user=postgres.USER, dbname=postgres.DATABASE) as connection:
        connection.execute("DROP SCHEMA IF EXISTS lessor_journal, lessor_leases CASCADE")
    return postgres_host


@pytest.fixture
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DataDirectory]:
    """An open data directory of node 1. `on_each_store` also runs the test against the other backends."""
    store, backend = None, getattr(request, "param", "sqlite")
    if backend == "memory":
        store = MemoryStore().open
    elif backend == "lmdb":
        store = lmdb_store()
    elif backend == "postgresql":
        store = postgres_url(request.getfixturevalue("server"))
        # these tests read the lease tables while they are open
        monkeypatch = request.getfixturevalue("monkeypatch")
        monkeypatch.setattr("lessor.storage.postgresql.PostgresqlDatabase._take_lock", lambda _: None)
    with DataDirectory(tmp_path / "data", ALICE, store=store) as directory:
        yield directory
