"""What `once` and a job with `until_success` share: a mark that finished work is owed, and the warnings about it."""

import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ....core.errors import LessorError
from ....core.text import format_name
from ....core.wire import causes
from ....core.wire.results import ClaimStatus
from ...logs import log
from ...runtime.engine_log import log_from_engine
from ...sansio.protocol import Protocol
from ...sansio.records import LeaseRecord

RETRY_MS: Final = 250
"""How soon a mark is sent again if the service was too busy for it."""

_UNCONFIRMED: Final = (
    "is not yet marked as done; the client keeps trying, but if its lease ends first, a duplicate can repeat it"
)
_WITHDRAWN: Final = (
    "the work for %s no longer counts as done, because a session has lost its changes without a commit, so a retry "
    "repeats it; commit inside the function, or pass guards_rows=False if the work must not repeat even when its "
    "rows are lost"
)


class DueMark:
    """The end of one call. No request has a deadline, so they outlast both an outage and a caller that stops waiting.

    Until the service has answered, the mark is among the protocol's `unset_marks`, which a close and an exit wait for.
    The caller logs the warnings for as long as it waits, because a program can exit before the engine has written one.
    """

    _protocol: Protocol
    _record: LeaseRecord
    _on_done: Callable[[], None]
    _history: object = None

    def __init__(self) -> None:
        self.may_be_withdrawn = False
        self._token = 0  # of the mark, once it is set
        self._is_withdrawn = False
        self._warnings: deque[str] = deque()
        self._is_awaited = True
        self._is_answered = False

    # --- in the caller -----------------------------------------------------------------------------------------------

    def stop_waiting(self) -> None:
        self._is_awaited = False
        if not self._is_answered:
            self._warnings.append(_UNCONFIRMED)
        self._flush(log.warning)

    def withdraw(self, run_soon: Callable[[Callable[[], object]], None]) -> None:
        """Take the mark back, now or once it is set, because its work has been undone. Any thread may call this."""
        if not self._is_withdrawn:
            self._is_withdrawn = True
            run_soon(self._end_if_withdrawn)
            log.warning(_WITHDRAWN, format_name(self._record.path))

    # --- in the engine -----------------------------------------------------------------------------------------------

    def start(self, protocol: Protocol, *, on_done: Callable[[], None]) -> None:
        self._protocol, self._on_done, self._history = protocol, on_done, protocol.history
        protocol.unset_marks.add(self._record)

    def _end_if_withdrawn(self) -> None:
        """In another cluster, the token may be that of a grant that is in use (P3)."""
        if self._is_withdrawn and self._token and self._protocol.history == self._history:
            self._protocol.end_mark(self._token)
            self._token = 0

    def _finish(self, result: object) -> None:
        if isinstance(result, ClaimStatus) and result.cause == causes.MARKED:
            self._token = result.token
        self._end_if_withdrawn()
        self._protocol.unset_marks.discard(self._record)
        if isinstance(result, LessorError):
            self._warnings.append(f"may not be marked as done, so a duplicate can repeat it: {result}")
        if not self._is_awaited:
            self._flush(partial(log_from_engine, log, logging.WARNING))
        if not self._is_answered:
            self._is_answered = True
            self._on_done()

    # --- in either ---------------------------------------------------------------------------------------------------

    def _flush(self, warn: Callable[..., None]) -> None:
        while self._warnings:
            with suppress(IndexError):  # the other thread has taken it
                warn("the work for %s has succeeded, but %s", format_name(self._record.path), self._warnings.popleft())
