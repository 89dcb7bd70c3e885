"""The resource that the locks protect: a SQLite database, shared by all clients, that rejects stale fencing tokens."""

import sqlite3
from pathlib import Path
from typing import Final

from ...fencing import SqlGuard, StaleToken
from .history import StoreRow

BUSY_TIMEOUT_S: Final = 60.0


class FencedStore:
    """A connection to the database in `directory`. Creates the database if it does not exist. Not thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._connection = sqlite3.connect(directory / "store.db", timeout=BUSY_TIMEOUT_S)
        self._guard = SqlGuard.sqlite()
        # The data has to survive process crashes, but not a power failure.
        self._connection.execute("PRAGMA synchronous = OFF")
        self._connection.execute(
            "CREATE TABLE IF NOT EXISTS writes (place INTEGER PRIMARY KEY, name TEXT, token INTEGER, value TEXT)"
        )
        self._guard.create_table(self._connection)

    def write(self, name: str, token: int, value: str) -> bool:
        """Write a value under a fencing token. Return False if the token is stale."""
        try:
            with self._guard.transaction(self._connection, name, token) as cursor:
                cursor.execute("INSERT INTO writes (name, token, value) VALUES (?, ?, ?)", (name, token, value))
        except StaleToken:
            return False
        return True

    def accepted_writes(self) -> list[StoreRow]:
        """Return all accepted writes in commit order."""
        rows = self._connection.execute("SELECT place, name, token, value FROM writes ORDER BY place")
        return [StoreRow(*row) for row in rows]

    def close(self) -> None:
        self._connection.close()
