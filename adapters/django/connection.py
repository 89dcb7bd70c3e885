"""Lets `SqlGuard` work on a Django database connection."""

from functools import lru_cache
from typing import Any

from ...fencing.paths import PathGuard
from ..fences import make_guard


class DbApiConnection:
    """Adds what the guard needs to know about SQLite to Django's connection."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.cursor, self.close = connection.cursor, connection.close
        self.commit, self.rollback = connection.commit, connection.rollback

    @property
    def in_transaction(self) -> bool:
        return bool(self._connection.connection.in_transaction)


def guard_for(connection: Any) -> PathGuard:
    settings = connection.settings_dict  # OPTIONS can name the server too, hence the alias
    return _find_guard(connection.vendor, connection.alias, settings["HOST"], settings["PORT"])


@lru_cache
def _find_guard(vendor: str, *_server: object) -> PathGuard:
    """A guard remembers what kind of server it has, and each thread or request may have a new connection object."""
    return make_guard(vendor, "format")
