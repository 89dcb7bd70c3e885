"""Sets the period's mark for a job with `until_success`, and keeps the job's lock until the service has answered."""

from collections.abc import Callable

from ....core.wire.commands import Claim
from ...sansio.endings import PostponedEnding
from ...sansio.protocol import Protocol
from ...sansio.records import LeaseRecord
from ...sansio.session import RETRYABLE
from .due_mark import RETRY_MS, DueMark


class SuccessMark(DueMark):
    """Unlike the mark of `once`, this is a request of its own. If the release overtook it, a waiter would run again."""

    _useful_until_ms: int

    def __init__(self, record: LeaseRecord, claim: Claim) -> None:
        super().__init__()
        self._record = record
        self._claim = claim

    def start(self, protocol: Protocol, *, on_done: Callable[[], None]) -> None:
        self._record.ending = PostponedEnding()
        super().start(protocol, on_done=on_done)
        self._useful_until_ms = protocol.now_ms + self._claim.mark_ms
        self._send()

    def _send(self) -> None:
        self._protocol.call(self._claim, on_done=self._on_response)  # a close would withdraw an `acquire`

    def _on_response(self, result: object) -> None:
        """A denial is no failure: the period has its mark, perhaps from an earlier copy of this request."""
        protocol = self._protocol
        if isinstance(result, RETRYABLE) and not protocol.closed and protocol.now_ms < self._useful_until_ms:
            protocol.call_at(self._send, protocol.now_ms + RETRY_MS)
        else:
            protocol.resume_release(self._record)
            self._finish(result)
