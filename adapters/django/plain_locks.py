"""Refuses a write under a plain lock that would commit after the release, when the next holder has read the old rows.

Keeping the lock until the commit instead would cause deadlocks with row locks, which neither side can see.

Only a `with` statement or a decorator is known to end before the transaction around it, so a write is refused while
such a block is open. A lock on an `ExitStack` may outlast the commit, so only its release is checked. That raises if
its own thread has written since the grant, and has neither committed nor rolled back. A lease that is entered always
counts as a block, even on an `ExitStack`.
"""

import sys
from collections.abc import Callable
from typing import Any

from ...client.errors import LockMisused
from ...client.frameworks import UncommittedWrite, ticks
from ...client.shared.lease import BaseLease, was_released
from ...core.text import format_name
from ...core.wire.resources import WRITE
from ...platforms.modules import get_loaded
from .internals import in_atomic_block, list_connections
from .writes import find_writes, get_written, watch_writes


class _Blocks:
    """The locked blocks that were entered in a connection's current `atomic` block, and so end before it commits."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._blocks: list[Callable[[], BaseLease | None]] = []

    def add(self, get_lease: Callable[[], BaseLease | None]) -> None:
        while self._blocks and not _is_locking(self._blocks[-1]()):  # a transaction may take thousands of locks
            self._blocks.pop()
        self._blocks.append(get_lease)

    def mark_refused(self) -> list[BaseLease]:
        """Note a refusal in the leases of the blocks that are still open, and return those."""
        leases = [lease for get_lease in self._blocks if (lease := get_lease()) and _is_locking(lease)]
        for lease in leases:
            lease._was_refused = True  # noqa: SLF001 - package-private
        return leases

    def __call__(self) -> None:
        if leases := self.mark_refused():
            if task_finished := get_loaded("django.tasks.signals", "task_finished"):
                task_finished.connect(_raise_from_task)
            raise _make_error(
                f"this write to the database {self._alias!r} would commit after the release of the lock "
                f"{format_name(leases[-1].path)}, because the transaction began first"
            )
        self._blocks.clear()


class DjangoGuard:
    """Watches the ORM's writes under one grant, or under one block of a cached lock."""

    def __init__(self) -> None:
        self._since_tick = next(ticks)

    def guard_block(self, get_lease: Callable[[], BaseLease | None]) -> None:
        # Without autocommit, a block may still commit its own work, so there only the release is checked.
        for connection in filter(in_atomic_block, list_connections()):
            if (blocks := _find_blocks(connection)) is None:
                blocks = watch_writes(connection).checks[_Blocks] = _Blocks(connection.alias)
            blocks.add(get_lease)

    def find_uncommitted_write(self, lease: BaseLease) -> UncommittedWrite | None:
        for alias, writes in get_written().items():
            if writes.has_any_after(self._since_tick) and _is_exclusive(lease) and lease.held:
                problem = f"does not last until the commit of a write to the database {alias!r}"
                return UncommittedWrite(
                    _make_error(f"the lock {format_name(lease.path)} {problem}"), writes.on_end.append
                )
        return None


def mark_refused(connection: Any) -> None:
    """Tell the jobs that were called in this connection's transaction that it has kept their work from running."""
    if (blocks := _find_blocks(connection)) is not None:
        blocks.mark_refused()


def _raise_from_task(**_: object) -> None:
    """Django only logs the error of a task that `enqueue` runs, so a view would succeed although it is rolled back."""
    is_rolled_back = any(connection.needs_rollback for connection in filter(in_atomic_block, list_connections()))
    if is_rolled_back and isinstance(error := sys.exception(), LockMisused):
        raise error


def _find_blocks(connection: Any) -> _Blocks | None:
    blocks = writes.checks.get(_Blocks) if (writes := find_writes(connection)) else None
    return blocks if isinstance(blocks, _Blocks) else None


def _is_locking(lease: BaseLease | None) -> bool:
    return lease is not None and not was_released(lease) and _is_exclusive(lease)


def _is_exclusive(lease: BaseLease) -> bool:
    """A reader or a semaphore guards no update."""
    return WRITE in [resource.mode for resource in lease.resources]


def _make_error(problem: str) -> LockMisused:
    return LockMisused(
        f"{problem}, so an update could be lost; replace that lock with lessor.adapters.django.locked_transaction, or "
        "take it before the transaction begins and release it after the commit (with ATOMIC_REQUESTS, decorate the "
        "view with transaction.non_atomic_requests), or pass the whole locked function to transaction.on_commit, never "
        "only its write; if the lock protects something other than rows, such as an API, pass guards_rows=False"
    )
