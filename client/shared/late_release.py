"""Keeps others out of a lock whose block has ended, until the transactions that hold its writes have ended too."""

import logging
from typing import Final

from ...core.text import format_name
from ..clock import now_ms
from ..logs import log
from ..runtime.engine_log import log_from_engine
from ..sansio.endings import PostponedEnding
from ..sansio.records import LeaseRecord
from .connection import BaseConnection

WAIT_MS: Final = 5_000
"""How long a release waits. Without a limit, it could deadlock with a row lock, which neither side can see."""


class LateRelease:
    """The lease counts as released, and is no longer renewed. Only the request to the service waits."""

    def __init__(self, connection: BaseConnection, record: LeaseRecord, transactions: int, problem: str) -> None:
        self._connection, self._protocol, self._record = connection, connection.protocol, record
        self._open, self._problem = transactions, problem
        record.ending = PostponedEnding()
        limit_ms = min(now_ms() + WAIT_MS, self._protocol.safe_until_ms(record))
        connection.run_soon(lambda: self._protocol.call_at(self._give_up, limit_ms))

    def note_end(self) -> None:
        """Note that one of the transactions has ended. Any thread may call this."""
        if self._connection.protocol is self._protocol:  # a forked child has nothing to release
            self._connection.run_soon(self._count_end)

    def _count_end(self) -> None:
        self._open -= 1
        if not self._open and self._record.ending.is_postponed:
            self._protocol.resume_release(self._record)

    def _give_up(self) -> None:
        if self._record.ending.is_postponed:
            self._protocol.resume_release(self._record)
            message = "gave up waiting for a commit before releasing %s: %s"
            log_from_engine(log, logging.ERROR, message, format_name(self._record.path), self._problem)
