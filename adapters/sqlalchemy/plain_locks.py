"""Refuses a plain lock that ends before the commit of a session that has read and then changed a table under it.

The next holder would read the old rows, and overwrite that change. A write to any other table, such as an audit row,
depends on nothing that the lock protects, so it is left alone. So is a read that the database protects itself.

Keeping the lock until the commit instead would starve thread pools, and deadlock with row locks.
"""

import weakref
from collections.abc import Callable
from typing import Final

from ...client.errors import LockMisused
from ...client.frameworks import UncommittedWrite, ticks
from ...client.shared.lease import BaseLease
from ...core.text import format_name
from ...core.wire.resources import WRITE
from .activity import Watch, identify_caller, list_watches
from .dependencies import call_for_request, find_dependency_runner
from .outcome import call_at_outcome

_WATCHES_MAX: Final = 4
"""A caller's further leases share a watch, so that a query costs no more under thousands of them."""


class _LockWatch(Watch):
    """Is open for as long as one of its leases is in use."""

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
        try:
            while not _is_in_use(self._leases[-1]()):
                self._leases.pop()
        except IndexError:  # no check could come first, because another thread may ask too
            return False
        return True


class SessionGuard:
    """Watches the sessions under one grant, or under one block of a cached lock."""

    def __init__(self, lease: BaseLease) -> None:
        watches, runner = list_watches(), find_dependency_runner()
        shared = watches[0] if len(watches) >= _WATCHES_MAX and watches[0].owner == identify_caller() else None
        self._watch = shared if isinstance(shared, _LockWatch) else _LockWatch()
        self._watch.add(lease)
        self._since_tick, self._is_in_dependency = next(ticks), runner is not None
        if runner is not None:
            call_for_request(runner, self._watch.extend_to)

    def guard_block(self, get_lease: Callable[[], BaseLease | None]) -> None:
        """Do nothing: unlike Django's `atomic`, a session may still commit inside the block."""

    def find_uncommitted_write(self, lease: BaseLease) -> UncommittedWrite | None:
        found = [
            (session, table)
            for session, activity in self._watch.list_activities()
            for table in activity.list_unprotected(session, self._since_tick)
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
            f"the table {min(table for _, table in found)!r} under it, so an update could be lost; replace that lock "
            "with lessor.adapters.sqlalchemy.lock_transaction, or commit inside the block, and refresh there any "
            "object that was loaded before it; if the lock protects something other than rows, such as an API, "
            "pass guards_rows=False"
        )
        # An error after the response would roll back a request whose caller has been told that it succeeded.
        is_late = self._is_in_dependency or find_dependency_runner() is not None
        return UncommittedWrite(error, call_at_end, is_too_late_to_refuse=is_late)


def _is_in_use(lease: BaseLease | None) -> bool:
    return lease is not None and lease._raw_record.is_in_use  # noqa: SLF001 - package-private
