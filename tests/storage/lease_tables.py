"""Loads, fills and inspects lease tables."""

import sqlite3
from contextlib import closing

from lessor.core.state.machine import StateMachine
from lessor.core.wire.entries import Entry
from lessor.storage.directory import DataDirectory


def load(directory: DataDirectory) -> StateMachine:
    with directory.open_lease_tables() as tables:
        return tables.load()


def replay(state: StateMachine, entries: list[Entry]) -> bytes:
    for entry in entries:
        state.apply(state.applied_upto + 1, entry)
    return state.snapshot()


def migrations(directory: DataDirectory) -> list[str]:
    with closing(sqlite3.connect(directory.path / "leases.db")) as connection:
        return [row[0] for row in connection.execute("SELECT name FROM _sqlite_migrations ORDER BY id")]
