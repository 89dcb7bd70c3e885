# Generated from client/aio/base_lock.py by tools/make_blocking.py: edit that file, then run `make format`.
"""The base class of the locks that several `with` statements can use at the same time."""

from abc import ABC, abstractmethod
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ..runtime.with_statement import CallSite, ExitDescriptor, WithStatement
from ..shared.holds import Holds
from ..shared.wrong_api import BlockingOnly
from .lease import Lease


class BaseLock(BlockingOnly, ABC):
    """Passes the same `WithStatement` to both ends of a `with` block, wherever each of them runs."""

    _advice_as_name = "it is already a lock, so use it in `with`, or try it with `acquire(blocking=False)`"

    def __init__(self) -> None:
        self._holds: Holds[Lease] = Holds()

    def __getstate__(self) -> dict[str, Any]:
        """Leave the leases behind. Dask and Ray pickle a decorated function together with its lock."""
        return {name: value for name, value in vars(self).items() if name != "_holds"}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _holds=Holds())

    def __enter__(self) -> Lease:
        """Wait for the lock and return its lease.

        Raises:
            LockMisused: this thread already holds the lock and would deadlock.
            AcquireTimeout, Unavailable, ServiceBusy, BadRequest: see `Client.acquire`. The block does not run.
            AcquireCancelled: `cancel` was called during the wait.
        """
        return self._enter_statement(*WithStatement.current())

    if TYPE_CHECKING:

        def __exit__(
            self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None: ...

    else:
        __exit__ = ExitDescriptor()

    @abstractmethod
    def _enter_statement(self, statement: WithStatement, call_site: CallSite, /) -> Lease:
        """Acquire a lease, and store what `_exit_statement` needs in `statement.entry`."""

    @abstractmethod
    def _exit_statement(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        /,
        statement: WithStatement,
    ) -> None:
        """Release `statement.entry` and reset it. It is None if `__exit__` was called directly.

        Raises:
            LeaseLost: the lease was lost inside the block, or its client was closed.
            LockMisused: this was called directly and there is no unique matching lease; nothing was released.
        """
