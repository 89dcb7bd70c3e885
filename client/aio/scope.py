"""Cancels the body of an `async with` statement when its lease is lost."""

import asyncio

from ..errors import LeaseLost
from ..sansio.records import LeaseRecord
from ..shared.lease import BaseLease
from ..states import LeaseState


class CancelScope:
    """Cancels the current task when a lease is lost, and turns the cancellation into LeaseLost on exit.

    Like `asyncio.timeout`, it does not swallow a concurrent cancellation from another source.
    """

    def __init__(self, lease: BaseLease) -> None:
        task = asyncio.current_task()
        assert task is not None, "`async with` must run inside a task"
        self._lease = lease
        self._task = task
        self._initial_cancelling = task.cancelling()
        self._cancelled = False
        self._exited = False
        lease._add_hook(self._on_change)  # noqa: SLF001 - package-private

    def exit(self, error: BaseException | None) -> None:
        """Exit the scope. Raise LeaseLost if `error` is a cancellation caused solely by the loss of the lease."""
        self._exited = True
        if not self._cancelled:
            return
        if self._task.uncancel() <= self._initial_cancelling and isinstance(error, asyncio.CancelledError):
            raise LeaseLost(f"{self._lease.name!r} was lost: {self._lease.why_lost}", self._lease.loss) from error

    def _on_change(self, record: LeaseRecord) -> None:
        if record.state is LeaseState.LOST and not self._exited and not self._cancelled:
            self._cancelled = True
            self._task.cancel(f"the lease on {'/'.join(record.path)!r} was lost: {record.reason}")
