"""Marks the work of a `once` call as done, whatever has become of its lease (P15), and warns if that falls short."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from ....core.wire.commands import FOREVER, CompleteLate, ListMarks
from ....core.wire.reasons import format_reason
from ....core.wire.results import Completed, Denied, MarkPage, Released, Renewed
from ...sansio.endings import MarkingEnding
from ...sansio.protocol import Protocol
from ...sansio.records import LeaseRecord
from ...sansio.session import RETRYABLE
from .due_mark import RETRY_MS, DueMark


class Completion(DueMark):
    """The mark of one call of `once`, with its fingerprint and its result."""

    def __init__(self, keep_ms: int, fingerprint: bytes = b"", encode: Callable[[object], bytes] | None = None) -> None:
        super().__init__()
        self.ending = MarkingEnding(fingerprint)
        self.result_problem = ""  # why the result is not stored, in words that are the same for every call
        self._keep_ms = keep_ms
        self._encode = encode

    # --- in the caller -----------------------------------------------------------------------------------------------

    def take_result(self, record: LeaseRecord, result: object) -> None:
        self._record = record
        if self._encode is not None:
            try:
                self.ending.result = self._encode(result)
            except Exception as error:  # noqa: BLE001 - the work has succeeded, so the call must too
                self._drop_result(str(error) or type(error).__name__)

    # --- in the engine -----------------------------------------------------------------------------------------------

    def start(self, protocol: Protocol, *, on_done: Callable[[], None]) -> None:
        """Turn the lease into its mark or, if the service has already ended the lease, mark the name separately."""
        super().start(protocol, on_done=on_done)
        self._release(self._record)

    def _release(self, lease: LeaseRecord) -> None:
        """A result may have to queue behind other data, and the lease must not expire meanwhile."""
        protocol, is_renewing = self._protocol, bool(self.ending.result and lease.ttl_ms and not lease.has_ended)

        def renew() -> None:
            if is_renewing:
                deadline_ms = protocol.now_ms + lease.ttl_ms
                protocol.call(lease.make_renewal(0), on_done=extend, deadline_ms=deadline_ms)
                protocol.call_at(renew, protocol.now_ms + lease.ttl_ms // 3)

        def extend(result: object) -> None:
            if isinstance(result, Renewed):  # otherwise, the response to the release says what has happened
                lease.expires_at_ms = max(lease.expires_at_ms, result.expires_at_ms)

        def done(result: object) -> None:
            nonlocal is_renewing
            if is_renewing:
                is_renewing = False
                protocol.call_at(renew, 0)  # so that the timer lets go of the result
            if isinstance(result, Released | Completed):
                self._finish(result)
            elif isinstance(result, RETRYABLE) and protocol.unset_marks.is_due(lease, protocol.now_ms):
                # The lease is still there, so a late mark would be denied, and pass for the service's last word.
                protocol.call_at(partial(self._release, lease), protocol.now_ms + RETRY_MS)
            else:
                self._mark_late()

        if is_renewing:
            protocol.call_at(renew, lease.renew_at_ms)
        protocol.release(lease, on_done=done)

    def _make_late_mark(self) -> CompleteLate:
        lease, ending = self._record, self.ending
        return CompleteLate(lease.namespace, lease.path, lease.holder, self._keep_ms, ending.fingerprint, ending.result)

    def _mark_late(self) -> None:
        mark = self._make_late_mark()
        if mark.fingerprint or mark.data:
            self._protocol.call(mark, on_done=self._on_marked)
        else:
            self._protocol.acquire(mark.to_plain(), on_done=self._on_marked)

    def _on_marked(self, result: object) -> None:
        record = self._record
        if isinstance(result, Denied):  # a duplicate has taken over, but it may fail
            claim = replace(self._make_late_mark().to_plain(), ttl_ms=record.ttl_ms, wait_ms=FOREVER, once=True)
            self._protocol.acquire(claim, on_done=self._on_turn)
        self._finish(result)

    def _on_turn(self, result: object) -> None:
        if isinstance(result, LeaseRecord):
            result.ending = MarkingEnding(self.ending.fingerprint, self.ending.result, is_done=True)
            self._release(result)
        else:
            self._finish(result)

    def _finish(self, result: object) -> None:
        if isinstance(result, Completed) and result.refusals:
            self._drop_result("the service has no room for it", f": {format_reason(result.refusals[0])}")
        if self.may_be_withdrawn and isinstance(result, Released | Completed):
            self._look_up_token()
        else:
            super()._finish(result)

    def _look_up_token(self) -> None:
        """Ask before the caller goes on. A withdrawal is then one request, which its own retry cannot overtake."""
        query = ListMarks(self._record.namespace, self._record.path, below=False, after=0, limit=1)
        self._protocol.call(query, on_done=self._on_listed)

    def _on_listed(self, page: object) -> None:
        if isinstance(page, RETRYABLE) and self._protocol.unset_marks.is_due(self._record, self._protocol.now_ms):
            self._protocol.call_at(self._look_up_token, self._protocol.now_ms + RETRY_MS)
            return
        marks = page.marks if isinstance(page, MarkPage) else ()
        self._token = next((mark.token for mark in marks if not mark.units and mark.holder == self._record.holder), 0)
        super()._finish(None)

    # --- in either ---------------------------------------------------------------------------------------------------

    def _drop_result(self, problem: str, details: str = "") -> None:
        self.result_problem = problem
        self._warnings.append(f"its result is not stored: {problem}{details}")
