"""The checks of the frameworks whose transactions can undo a lock's work or outlast its release.

The client only says what it asks. The top package registers `adapters/checks.py` to answer, because a program need not
have set up an adapter.
"""

import sys
from collections.abc import Callable
from itertools import count
from typing import Any, Final, NamedTuple, Protocol

lazy from .errors import LockMisused

ticks: Final = count(1)
"""Puts the grants and the database writes of this process in order."""


class DjangoChecks(Protocol):
    def check_settings(self) -> None:
        """Raise if Django has settings for lessor that nothing reads."""

    def refuse_once_in_thread(self) -> None:
        """Raise LockMisused if the calling thread is in a transaction."""

    async def refuse_once_in_task(self) -> None:
        """Raise LockMisused if the calling task's queries would run in a transaction."""


class Guard(Protocol):
    """Watches the writes of one framework under an exclusive lease."""

    def guard_block(self, get_lease: Callable[[], Any]) -> None:
        """Refuse writes in the transactions that enclose a new block, until `get_lease` returns None."""

    def find_uncommitted_write(self, lease: Any) -> UncommittedWrite | None:
        """Return a write that was made under the lease, and that a release would leave unprotected."""


class UncommittedWrite(NamedTuple):
    error: LockMisused
    call_at_end: Callable[[Callable[[], None]], None]
    """Registers a callback for the end of the write's transaction."""
    is_too_late_to_refuse: bool = False


class WorkWatch(Protocol):
    """Watches the sessions that the work of `once` or of a job with `until_success` changes."""

    def stop(self) -> None: ...

    def call_if_lost(self, callback: Callable[[], None]) -> bool:
        """Call back if a change that the work has left uncommitted is never committed. Return whether there is one."""


class Checks(Protocol):
    def find_django(self) -> DjangoChecks | None:
        """Return the checks for Django, or None if this process has not set up its databases."""

    def guard(self, lease: Any) -> tuple[Guard, ...]:
        """Start to watch what the caller writes under a lease."""

    def watch_work(self) -> WorkWatch | None:
        """Start to watch the caller's sessions, if it can have any."""

    def is_session_in_begin(self, value: object) -> bool:
        """Return whether a value is a database session inside a transaction that its caller is going to end."""


checks: Final[Checks] = sys.modules["lessor"]._checks
