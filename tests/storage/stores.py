"""The storage backends that the journal and lease table tests run against."""

import re
import runpy
from collections.abc import Mapping
from typing import Final

import pytest

from lessor.storage.postgresql_url import PostgresqlUrl
from lessor.store import KEY_BYTES_MAX, VALUE_BYTES_MAX, StoreConfig, StoreFactory

from ..support import postgres
from ..support.project import ROOT

on_each_store: Final = pytest.mark.parametrize(
    "directory",
    [
        "sqlite",
        "memory",
        pytest.param("lmdb", marks=pytest.mark.deep),
        pytest.param("postgresql", marks=pytest.mark.deep),
    ],
    indirect=True,
)
"""Marks tests of behavior common to all backends. Unmarked tests inspect the SQLite files."""


def postgres_url(host: str, database: str = postgres.DATABASE, **params: str) -> PostgresqlUrl:
    """Return the URL of a database on the test server."""
    pairs = {"host": host, **params}
    return PostgresqlUrl.parse(
        f"postgresql://{postgres.USER}:unused@/{database}?"
        + "&".join(f"{name}={value}" for name, value in pairs.items())
    )


LMDB_EXAMPLE: Final = ROOT / "examples" / "lmdb_store.py"


def lmdb_store() -> StoreFactory:
    return runpy.run_path(str(LMDB_EXAMPLE))["LmdbStore"]


class MemoryStore:
    """A key-value store that checks lessor's side of the contract. `open` is its factory; `data` outlives `close`."""

    def __init__(self) -> None:
        self.data: dict[bytes, bytes] = {}
        self.commits = 0
        self.open_count = 0
        self.config: StoreConfig | None = None

    def open(self, config: StoreConfig) -> "MemoryStore":
        self.config = config
        self.open_count += 1
        return self

    def read(self, start: bytes, stop: bytes) -> list[tuple[bytes, bytes]]:
        assert self.open_count
        assert start < stop
        return sorted(pair for pair in self.data.items() if start <= pair[0] < stop)

    def commit(self, batch: Mapping[bytes, bytes | None]) -> None:
        assert self.open_count
        assert batch
        self.commits += 1
        for key, value in batch.items():
            assert re.fullmatch(rb"lessor/[a-z0-9/_-]+", key)
            assert len(key) <= KEY_BYTES_MAX
            if value is None:
                self.data.pop(key, None)
            else:
                assert len(value) <= VALUE_BYTES_MAX
                self.data[key] = value

    def close(self) -> None:
        self.open_count -= 1
