"""Classifies the errors of database drivers, including when Django or SQLAlchemy has wrapped them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..core.errors import LessorError
from .gate import GuardBusy

# The codes of PostgreSQL, MariaDB and SQLite.
_STALE_SNAPSHOT: Final = frozenset({"40001", 1020, "SQLITE_BUSY_SNAPSHOT"})
_DEADLOCK_OR_TIMEOUT: Final = frozenset({"40P01", "55P03", 1205, 1213, "SQLITE_BUSY", "SQLITE_LOCKED_SHAREDCACHE"})
_MISSING_TABLE: Final = frozenset({"42P01", 1146})


class StaleSnapshot(GuardBusy):
    """The transaction's snapshot may lack a previous holder's writes. Roll it back, and retry it from the start."""

    __module__ = "lessor.fencing"

    def __init__(self, name: str) -> None:
        super().__init__(name)  # pass the argument through so that the error can be pickled
        self.name = name

    def __str__(self) -> str:
        return (
            f"this transaction may not see what the previous holder of {self.name!r} committed, or another transaction "
            "under the same lease; roll it back and retry it, preferably taking the lock before its first query or "
            "savepoint"
        )


@contextmanager
def translate_contention(name: str) -> Iterator[None]:
    """Turn the errors after which a transaction should be retried into `GuardBusy` or `StaleSnapshot`."""
    try:
        yield
    except LessorError:
        raise
    except Exception as error:
        code = _get_code(error)
        if code in _STALE_SNAPSHOT:
            raise StaleSnapshot(name) from error
        if code in _DEADLOCK_OR_TIMEOUT:
            raise GuardBusy(f"could not lock the fence row of {name!r}: {_unwrap(error)}; try again") from error
        raise


def was_rolled_back(error: GuardBusy) -> bool:
    """Return whether InnoDB has ended a deadlock by rolling back. The next statement then begins a new transaction."""
    return isinstance(error.__cause__, Exception) and _get_code(error.__cause__) == 1213


def is_missing_table(error: Exception) -> bool:
    return _get_code(error) in _MISSING_TABLE or str(_unwrap(error)).startswith("no such table")


def _get_code(error: Exception) -> object:
    cause = _unwrap(error)
    if cause.args and isinstance(cause.args[0], int):  # MariaDB's drivers, whose SQLSTATE is less specific
        return cause.args[0]
    if cause.args and isinstance(cause.args[0], dict):  # pg8000 passes on the fields of the server's message
        return cause.args[0].get("C")
    return next(filter(None, [getattr(cause, name, None) for name in ("sqlstate", "pgcode", "sqlite_errorname")]), None)


def _unwrap(error: Exception) -> Any:
    return getattr(error, "orig", None) or error.__cause__ or error
