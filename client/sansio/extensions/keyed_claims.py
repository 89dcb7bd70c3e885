"""Repeats a `ClaimWithKey` until it has an outcome. The service decides, so asking again is always safe."""

from dataclasses import replace
from functools import partial
from itertools import batched
from typing import Final

from ....core import limits
from ....core.wire import versions
from ....core.wire.commands import Acknowledge, ClaimWithKey, Operation, Ping
from ....core.wire.results import HELD, WAITING, ClaimStatus, KeyedClaim, Pong
from ....core.wire.traits import NEEDS_UPGRADE
from ...errors import ClusterTooOld, LessorError, to_error
from ..calls import Call, ResultCallback, ResultOrError, ignore_result
from ..pings import PROMPT_PING
from ..protocol import Protocol
from ..session import Session
from .alarm import Alarm

POLL_INTERVAL_MS: Final = limits.IDEMPOTENCY_GRACE_MS // 3
"""A grant whose notice was lost must still be collected in time."""


class KeyedRequest:
    def __init__(self, operation: ClaimWithKey) -> None:
        self.operation = operation
        self.on_done: ResultCallback = ignore_result
        self.until_ms = 0
        self.call: Call | None = None
        self.claim = 0  # once it has been queued
        self.holder = ""  # that claim's, which may come from an earlier request
        self.session: Session | None = None  # in which that number is valid


class KeyedClaims:
    """The pending requests of one client. Several may have the same key."""

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._waiting: dict[int, dict[KeyedRequest, None]] = {}  # by claim; these have no call in flight
        self._poll_alarm = Alarm(protocol, self._poll)
        self._pings = 0  # in flight
        self._reported: list[int] = []  # short leases whose notices are yet to be acknowledged
        self._acknowledgement_alarm = Alarm(protocol, self._acknowledge)
        protocol.on_notice = self._on_notice
        protocol.on_session_end.append(self._wake_all)

    def start(self, request: KeyedRequest, *, on_done: ResultCallback, deadline_ms: int) -> KeyedRequest:
        """Wait for as long as the claim says. The result is that of the last request, so it may be a waiting claim."""
        request.on_done, request.until_ms = on_done, self._protocol.now_ms + request.operation.claim.wait_ms
        self._ask(request, deadline_ms)
        return request

    def abandon(self, request: KeyedRequest) -> None:
        """Stop because the caller is no longer waiting. The service keeps any place or grant for a retry."""
        call, request.call = request.call, None
        if call is not None:
            self._protocol.withdraw_request(call)
        if (call is not None or self._unlist(request)) and request.claim and request.session is self._protocol.session:
            self._protocol.cancel_claim(request.claim)

    def _ask(self, request: KeyedRequest, deadline_ms: int = 0) -> None:
        now_ms, claim = self._protocol.now_ms, request.operation.claim
        operation: Operation = request.operation
        if (wait_ms := max(0, request.until_ms - now_ms)) != claim.wait_ms:
            operation = replace(request.operation, claim=replace(claim, wait_ms=wait_ms))
        deadline_ms = max(request.until_ms, deadline_ms or now_ms + self._protocol.request_timeout_ms)
        on_done = partial(self._on_result, request, is_last=not wait_ms)
        if self._protocol.state_version < versions.IDEMPOTENCY_KEYS:
            # A node that cannot decode a request fails the whole client, so find out first what the nodes support.
            operation, on_done = PROMPT_PING, partial(self._on_version, request, deadline_ms)
        request.call = self._protocol.call(operation, on_done=on_done, deadline_ms=deadline_ms)

    def _on_version(self, request: KeyedRequest, deadline_ms: int, result: ResultOrError) -> None:
        if isinstance(result, Pong) and self._protocol.state_version >= versions.IDEMPOTENCY_KEYS:
            self._ask(request, deadline_ms)
            return
        error = ClusterTooOld(NEEDS_UPGRADE) if isinstance(result, Pong) else to_error(result)
        error.indefinite = False
        self._on_result(request, error, is_last=True)

    def _on_result(self, request: KeyedRequest, result: ResultOrError, *, is_last: bool) -> None:
        request.call = None
        if is_last or not isinstance(result, KeyedClaim) or result.status.phase != WAITING:
            if isinstance(result, LessorError):
                result.indefinite |= request.claim > 0
            request.on_done(result)
            return
        if not request.claim:
            self._protocol.call_at(partial(self._resume, request), request.until_ms)
        request.claim, request.holder, request.session = result.status.claim, result.holder, self._protocol.session
        self._waiting.setdefault(request.claim, {})[request] = None
        self._poll_alarm.set(self._protocol.now_ms + POLL_INTERVAL_MS)
        if self._protocol.now_ms >= request.until_ms:
            self._resume(request)

    def _unlist(self, request: KeyedRequest) -> bool:
        if request not in (requests := self._waiting.get(request.claim, {})):
            return False
        del requests[request]
        if not requests:
            del self._waiting[request.claim]
        return True

    def _resume(self, request: KeyedRequest) -> None:
        if self._unlist(request):
            self._ask(request)

    def _on_notice(self, status: ClaimStatus) -> None:
        if status.phase != HELD:
            self._wake(status.claim)
            return
        if status.claim in self._waiting and status.ttl_ms < limits.IDEMPOTENCY_NOTICE_KEPT_MS:
            self._reported.append(status.claim)  # waiting lets one request acknowledge many
            self._acknowledgement_alarm.set(self._protocol.now_ms + status.ttl_ms // 4)
        for request in self._waiting.pop(status.claim, ()):
            request.on_done(KeyedClaim(status, request.holder))

    def _acknowledge(self) -> None:
        reported, self._reported = self._reported, []
        for claims in batched(reported, limits.CLAIMS_PER_PING_MAX, strict=False):
            self._protocol.call(Acknowledge(claims), on_done=ignore_result)

    def _wake(self, claim: int) -> None:
        for request in list(self._waiting.get(claim, ())):
            self._resume(request)

    def _wake_all(self, _reason: str) -> None:
        """The next session has to ask before it gets notices."""
        for claim in list(self._waiting):
            self._wake(claim)

    def _poll(self) -> None:
        if not self._waiting:
            return
        self._poll_alarm.set(self._protocol.now_ms + POLL_INTERVAL_MS)
        for claims in batched(() if self._pings else list(self._waiting), limits.CLAIMS_PER_PING_MAX, strict=False):
            self._pings += 1
            self._protocol.call(Ping(claims), on_done=self._on_pong)

    def _on_pong(self, result: ResultOrError) -> None:
        self._pings -= 1
        for status in result.claims if isinstance(result, Pong) else ():
            if status.phase != WAITING:
                self._wake(status.claim)
