"""The checks of the frameworks whose transactions can undo a lock's work or outlast its release.

The client only says what it asks. The top package registers `adapters/checks.py` to answer, because a program need not
have set up an adapter.
"""

import sys
from collections.abc import Callable
from itertools import count
from typing import Any, Final, Protocol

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

    def guard_block(self, get_lease: Callable[[], Any]) -> None:
        """Refuse writes in the transactions that enclose a new block, until `get_lease` returns None."""

    def find_uncommitted_write(self, lease: Any) -> LockMisused | None:
        """Return the error for a release that comes before the commit of a write that was made under the lease."""


class Checks(Protocol):
    def find_django(self) -> DjangoChecks | None:
        """Return the checks for Django, or None if this process has not set up its databases."""

    def is_session_in_begin(self, value: object) -> bool:
        """Return whether a value is a database session inside a transaction that its caller is going to end."""


checks: Final[Checks] = sys.modules["lessor"]._checks
