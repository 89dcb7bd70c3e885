"""Handles a transaction that waits for a fence which another one under the same lease has locked.

That wait is in the database, where the lock's timeout does not apply. If one caller has both transactions, it never
ends, and the lease is renewed meanwhile. It is refused only if that is certain. Any thread or task may commit a
SQLAlchemy session, so a long wait for one is only logged.
"""

import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from ..client.errors import LockMisused
from ..client.logs import log
from ..client.runtime.task_ids import current_thread_id
from ..client.shared.lease import BaseLease
from ..client.warnings import is_first_warning
from ..core.text import format_name
from ..fencing import GuardBusy
from ..fencing.paths import PathLock

WARN_AFTER_S: Final = 10
"""Longer than most batches take, so that transactions which merely take turns log nothing."""

_ADVICE: Final = (
    "Another transaction of this process is open under the same lease. If the code that would commit it is waiting for "
    "this one, write through its session or connection instead, or commit it first"
)


_transactions: Final[weakref.WeakKeyDictionary[BaseLease, dict[int, weakref.ref["OpenTransaction"]]]] = (
    weakref.WeakKeyDictionary()
)
"""By lease and `id`. Threads share the inner dictionaries, so copy one before iterating over it."""


class OpenTransaction:
    """A transaction, as the others under its leases see it. Call `close` when it has ended."""

    def __init__(self, owner: object, sqlite_file: str | None) -> None:
        """`owner` is the ID of the only thread that can end the transaction, or else stands for its session."""
        self.owner = owner
        self.sqlite_file = sqlite_file
        self.locks: dict[BaseLease, PathLock] = {}

    def add(self, lease: BaseLease, lock: PathLock | None) -> None:
        if lock is not None:
            self.locks[lease] = lock
            _transactions.setdefault(lease, {})[id(self)] = weakref.ref(self)

    def close(self) -> None:
        while self.locks:
            _transactions[self.locks.popitem()[0]].pop(id(self), None)

    @contextmanager
    def watching_wait(self, lease: BaseLease, is_blocked_by: Callable[[PathLock], bool]) -> Iterator[None]:
        """Raise LockMisused if the block, which locks a fence, has to wait for its own thread or session.

        PostgreSQL says beforehand who has a lock. SQLite does not, but ends the wait with an error.
        """
        references = _transactions.get(lease, {}).copy().values()
        others = [other for reference in references if (other := reference()) is not None and other is not self]
        if not others:
            yield
            return
        own = [other for other in others if other.owner in (self.owner, current_thread_id())]
        if any((lock := other.locks.get(lease)) and is_blocked_by(lock) for other in own):
            raise _make_error(lease)
        is_uncertain = len(own) < len(others)
        try:
            with _warning_if_slow(lease) if is_uncertain else nullcontext():
                yield
        except GuardBusy as error:
            if any(_is_same_file(self.sqlite_file, other.sqlite_file) for other in own):
                raise _make_error(lease) from error
            if is_uncertain and type(error) is GuardBusy:  # a stale snapshot is no failure to wait
                error.add_note(f"{_ADVICE}.")
            raise


@contextmanager
def _warning_if_slow(lease: BaseLease) -> Iterator[None]:
    """This needs a thread, because the database's driver may block the caller's, and with it the lease's event loop."""
    timer = threading.Timer(WARN_AFTER_S, _warn, (format_name(lease.path), lease.token))
    timer.daemon = True
    try:
        with suppress(RuntimeError):  # no thread can start, as at exit
            timer.start()
        yield
    finally:
        timer.cancel()


def _warn(name: str, token: int) -> None:
    if is_first_warning("slow fence", name, token):
        log.warning(
            "a transaction has waited %g s in the database for the fence of %s. %s. To end such a wait with GuardBusy, "
            "set PostgreSQL's lock_timeout, or SQLite's timeout, on the connection that waits",
            WARN_AFTER_S,
            name,
            _ADVICE,
        )


def _is_same_file(left: str | None, right: str | None) -> bool:
    with suppress(OSError):  # a database in memory, or a URI
        return bool(left and right and Path(left).samefile(right))
    return False


def _make_error(lease: BaseLease) -> LockMisused:
    return LockMisused(
        f"this transaction would wait for its own caller, whose open transaction has fenced {format_name(lease.path)} "
        "in the same database; write through that transaction's session or connection, or commit it first"
    )
