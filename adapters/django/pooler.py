"""Takes the server connection from a pooler such as PgBouncer, which assigns one only when a transaction begins.

This uses the driver's cursors, so that `assertNumQueries` does not depend on which test runs first.
"""

from typing import Any, Final

_is_direct: Final[dict[tuple[str, int], bool]] = {}  # by host and port


def reserve_server(connection: Any) -> None:
    """Make the driver send its pending BEGIN, unless it is known to connect directly. This takes no snapshot."""
    if connection.vendor != "postgresql":
        return
    with connection.wrap_database_errors:
        info = connection.connection.info
        if info.transaction_status or _is_direct.get((info.host, info.port)):  # a status of 0 means idle
            return
        with connection.connection.cursor() as cursor:
            cursor.executemany("SHOW transaction_isolation", [])  # psycopg 3 sends only the BEGIN
            if not info.transaction_status:
                cursor.execute("SHOW transaction_isolation")


def detect_pooler(connection: Any) -> None:
    """Find out, once per address, whether it is the server's own. This may take the transaction's snapshot."""
    if connection.vendor != "postgresql":
        return
    info = connection.connection.info
    if (info.host, info.port) not in _is_direct:
        with connection.wrap_database_errors, connection.connection.cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            _is_direct[info.host, info.port] = cursor.fetchone()[0] == info.backend_pid  # a pooler makes that up
