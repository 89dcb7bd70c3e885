"""Takes the server connection from a pooler such as PgBouncer, which assigns one only when a transaction begins.

Doing this only before a wait would not be enough: waiters can take the last ones just after an immediate grant.
"""

from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Dialect

_is_direct: Final[WeakKeyDictionary[Dialect, bool]] = WeakKeyDictionary()  # each engine has its own dialect


def reserve_server(connection: Connection) -> None:
    """Begin the transaction on the server, unless the engine is known to connect directly."""
    if connection.dialect.name != "postgresql" or _is_direct.get(connection.dialect):
        return
    # Unlike SELECT, SHOW takes no snapshot, which would lack the commit that the caller is about to wait for.
    connection.exec_driver_sql("SHOW transaction_isolation").close()


def detect_pooler(connection: Connection) -> None:
    """Find out, once per engine, whether it connects directly. This may take the transaction's snapshot."""
    if connection.dialect.name == "postgresql" and connection.dialect not in _is_direct:
        actual = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar_one()
        _is_direct[connection.dialect] = actual == _announced_pid(connection.connection.driver_connection)


def _announced_pid(driver: Any) -> object:
    """Return the process ID from the login, which a pooler has to make up, or None for an unknown driver."""
    if hasattr(driver, "get_server_pid"):  # asyncpg
        return driver.get_server_pid()
    return getattr(getattr(driver, "info", None), "backend_pid", None)
