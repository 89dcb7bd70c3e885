"""The undocumented names of Django that the adapter needs. They are checked at first use."""

from typing import Any, Final

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction

# Django has no public hook that runs before a commit or after a rollback.
WRAPPED_METHODS: Final = ("commit", "rollback", "close", "savepoint_commit", "savepoint_rollback")

_OTHER_NAMES: Final = (
    "atomic_blocks",
    "autocommit",
    "connection",
    "ensure_connection",
    "needs_rollback",
    "validate_no_atomic_block",
    "wrap_database_errors",
)


def check_internals(connection: Any) -> None:
    missing = [name for name in (*WRAPPED_METHODS, *_OTHER_NAMES) if not hasattr(connection, name)]
    if not hasattr(transaction.atomic(), "_from_testcase"):
        missing.append("Atomic._from_testcase")
    if missing:
        raise incompatible(connection, f"it lacks {', '.join(missing)}")


def incompatible(connection: Any, reason: str) -> Exception:
    error: Exception = ImproperlyConfigured(
        f"locked transactions do not work with {type(connection).__module__} in Django {django.__version__}, because "
        f"{reason}; upgrade lessor, or use a built-in backend of Django 5.2"
    )
    return error


def only_test_case_is_open(connection: Any) -> bool:
    """Return whether the only open blocks are those around a TestCase, which never commit."""
    blocks = connection.atomic_blocks
    return bool(blocks) and all(block._from_testcase for block in blocks)  # noqa: SLF001 - as in `atomic(durable=True)`


def list_connections() -> list[Any]:
    """Return the connections that this thread has used."""
    if "settings" not in vars(connections):  # it has none, and asking would freeze settings that may yet change
        return []
    return list(connections.all(initialized_only=True))


def get_databases() -> dict[str, dict[str, Any]]:
    """Return the settings of each database. Unlike `connections.settings`, this does not freeze them."""
    databases: dict[str, dict[str, Any]] = vars(connections).get("settings", settings.DATABASES)
    return databases


def list_open_connections() -> list[Any]:
    """Return the connections that `can_roll_back`."""
    manual = [connections[alias] for alias, each in get_databases().items() if not each.get("AUTOCOMMIT", True)]
    return list(filter(can_roll_back, dict.fromkeys((*list_connections(), *manual))))


def can_roll_back(connection: Any) -> bool:
    """Return whether a write that is sent now would not commit at once."""
    if connection.connection is None:  # the first query would connect
        return not connection.settings_dict["AUTOCOMMIT"]
    return in_transaction(connection)


def in_atomic_block(connection: Any) -> bool:
    """Return whether the application has an `atomic` block open. Those around a TestCase do not count."""
    if not connection.in_atomic_block:
        return False
    return not only_test_case_is_open(connection)


def in_transaction(connection: Any) -> bool:
    """Return whether the application has a transaction open. Unlike `get_autocommit`, this never connects."""
    if connection.in_atomic_block:
        return in_atomic_block(connection)
    return connection.connection is not None and not connection.autocommit
