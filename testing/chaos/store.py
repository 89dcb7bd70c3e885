"""The protected store: an SQLite database that many processes write to, and that refuses old fencing tokens."""

import sqlite3
from pathlib import Path
from typing import Final

from ...fencing import SqlGuard, StaleToken
from .history import Stored

WAIT_S: Final = 60.0


class Store:
    """A connection to the store, for one thread."""

    def __init__(self, path: Path) -> None:
        """Open the store, and create it if it does not exist."""
        self._connection = sqlite3.connect(path, timeout=WAIT_S)
        self._guard = SqlGuard.sqlite()
        self._connection.execute(
            "PRAGMA synchronous = OFF"
        )  # it must survive a kill of processes, but not of the machine
        self._connection.execute(
            "CREATE TABLE IF NOT EXISTS writes (place INTEGER PRIMARY KEY, name TEXT, token INTEGER, value TEXT)"
        )
        self._guard.create_table(self._connection)

    def write(self, name: str, token: int, value: str) -> bool:
        """Write a value under a token; return False if the store has a newer token."""
        try:
            with self._guard.transaction(self._connection, name, token) as cursor:
                cursor.execute("INSERT INTO writes (name, token, value) VALUES (?, ?, ?)", (name, token, value))
        except StaleToken:
            return False
        return True

    def content(self) -> list[Stored]:
        """Return every write that was accepted, in order."""
        rows = self._connection.execute("SELECT place, name, token, value FROM writes ORDER BY place")
        return [Stored(*row) for row in rows]

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
