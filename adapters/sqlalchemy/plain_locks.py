"""Refuses a plain lock that ends before the commit of a session that has read and then changed a table under it.

The next holder would read the old rows, and overwrite that change. A write to any other table, such as an audit row,
depends on nothing that the lock protects, so it is left alone. So is a read that the database protects itself.

Keeping the lock until the commit instead would starve thread pools, and deadlock with row locks.
"""

import contextlib
import sys
import weakref
from collections.abc import Callable
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from types import FrameType

from ...client.errors import LockMisused
from ...client.frameworks import UncommittedWrite, ticks
from ...client.shared.lease import BaseLease
from ...core.text import format_name
from ...core.wire.resources import WRITE
from .activity import Watch, identify_caller, list_watches
from .outcome import call_at_outcome


class _LockWatch(Watch):
    """Serves all the leases of one caller, so that a query costs the same under thousands of them."""

    def __init__(self) -> None:
        self._leases: list[weakref.ref[BaseLease]] = []
        self._sweep_at = 0
        super().__init__()

    def add(self, lease: BaseLease) -> None:
        if len(self._leases) >= self._sweep_at:
            self._leases = [each for each in dict.fromkeys(self._leases) if _is_in_use(each())]
            self._sweep_at = 2 * len(self._leases) + 8
        self._leases.append(weakref.ref(lease))

    def is_open(self) -> bool:
        with contextlib.suppress(IndexError):  # another thread may ask too
            while not _is_in_use(self._leases[-1]()):
                self._leases.pop()
        return bool(self._leases)


class SessionGuard:
    """Watches the sessions under one grant, or under one block of a cached lock."""

    def __init__(self, lease: BaseLease) -> None:
        innermost = next(iter(list_watches()), None)
        is_own = isinstance(innermost, _LockWatch) and innermost.owner == identify_caller()
        self._watch = innermost if is_own and isinstance(innermost, _LockWatch) else _LockWatch()
        self._watch.add(lease)
        self._since_tick = next(ticks)

    def guard_block(self, get_lease: Callable[[], BaseLease | None]) -> None:
        """Do nothing: unlike Django's `atomic`, a session may still commit inside the block."""

    def find_uncommitted_write(self, lease: BaseLease) -> UncommittedWrite | None:
        found = [
            (session, table)
            for session, changes in self._watch.list_uncommitted()
            for table, read_tick in changes
            if read_tick > self._since_tick
        ]
        if not found or WRITE not in [resource.mode for resource in lease.resources] or not lease.held:
            return None
        sessions = {session for session, _ in found}

        def call_at_end(callback: Callable[[], None]) -> None:
            def note_end(_is_committed: bool) -> None:  # noqa: FBT001 - a callback
                remaining.pop()
                if not remaining:
                    callback()

            remaining = [None] * len(sessions)
            for session in sessions:
                call_at_outcome(session, note_end, with_savepoint=False)

        error = LockMisused(
            f"the lock {format_name(lease.path)} has ended before the commit of a session that read and then changed "
            f"the table {min(table for _, table in found)!r} under it, so an update could be lost; commit inside the "
            "block, or replace that lock with lessor.adapters.sqlalchemy.lock_transaction; if the lock protects "
            "something else than rows, such as an API, pass guards_rows=False"
        )
        return UncommittedWrite(error, call_at_end, is_too_late_to_refuse=_is_in_dependency())


def _is_in_use(lease: BaseLease | None) -> bool:
    return lease is not None and lease._raw_record.is_in_use  # noqa: SLF001 - package-private


def _is_in_dependency() -> bool:
    """Return whether FastAPI is closing the generator that has the lock, which it does after its response.

    An error would then roll back a request whose caller has been told that it succeeded. A wrong True only keeps a lock
    for longer. FastAPI closes a plain `def` in one of anyio's threads.
    """
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - documented despite the underscore
    has_generator = False
    while frame is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package in ("fastapi", "anyio"):
            return has_generator
        if frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR):
            has_generator |= package != "lessor"
        elif package not in ("lessor", "contextlib"):
            return False
        frame = frame.f_back
    return False
