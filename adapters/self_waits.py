"""Keeps a caller from waiting for a fence that its own open transaction has locked.

Two transactions under one lease wait for each other in the database, where the lock's timeout does not apply. If one
caller has both, that never ends, and the lease is renewed meanwhile.
"""

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ..client.errors import LockMisused
from ..client.shared.lease import BaseLease
from ..core.text import format_name
from ..fencing import GuardBusy
from ..fencing.paths import PathLock

_transactions: Final[weakref.WeakKeyDictionary[BaseLease, dict[int, weakref.ref["OpenTransaction"]]]] = (
    weakref.WeakKeyDictionary()
)
"""By lease and `id`. Threads share the inner dictionaries, so copy one before iterating over it."""


class OpenTransaction:
    """A transaction, as the others under its leases see it. Call `close` when it has ended."""

    def __init__(self, is_callers: Callable[[], bool], sqlite_file: str | None) -> None:
        """`is_callers` says whether only the current thread or task can end the transaction."""
        self._is_callers = is_callers
        self._file = sqlite_file
        self._locks: dict[BaseLease, PathLock] = {}

    def add(self, lease: BaseLease, lock: PathLock | None) -> None:
        if lock is not None:
            self._locks[lease] = lock
            _transactions.setdefault(lease, {})[id(self)] = weakref.ref(self)

    def close(self) -> None:
        while self._locks:
            _transactions[self._locks.popitem()[0]].pop(id(self), None)

    @contextmanager
    def refusing_self_wait(self, lease: BaseLease, is_blocked_by: Callable[[PathLock], bool]) -> Iterator[None]:
        """Raise LockMisused if the block, which locks a fence, has to wait for another of the caller's transactions.

        PostgreSQL says beforehand who has a lock. SQLite does not, but ends the wait with an error.
        """
        others = [reference() for reference in _transactions.get(lease, {}).copy().values()]
        own = [other for other in others if other is not None and other is not self and other._is_callers()]  # noqa: SLF001 - the same class
        for other in own:
            lock = other._locks.get(lease)  # noqa: SLF001 - likewise
            if lock is not None and is_blocked_by(lock):
                raise _make_error(lease)
        try:
            yield
        except GuardBusy as error:
            if any(_is_same_file(self._file, other._file) for other in own):  # noqa: SLF001 - likewise
                raise _make_error(lease) from error
            raise


def _is_same_file(left: str | None, right: str | None) -> bool:
    with suppress(OSError):  # a database in memory, or a URI
        return bool(left and right and Path(left).samefile(right))
    return False


def _make_error(lease: BaseLease) -> LockMisused:
    return LockMisused(
        f"this transaction would wait for its own caller, whose open transaction has fenced {format_name(lease.path)} "
        "in the same database; write through that transaction's session or connection, or commit it first"
    )
