"""Buffers the requests that the gateway cannot decide on yet."""

from .. import limits
from ..effects import ClientConnection
from ..wire.requests import Request


class DeferredRequests:
    """Buffers requests that can probably be served in a moment, which spares their clients a backoff.

    For example, an election takes a few dozen milliseconds, during which a redirected client would try other nodes.
    Requests are deferred only briefly, because a client must treat an unanswered request as indefinite.
    """

    def __init__(self) -> None:
        self.requests: list[tuple[ClientConnection, Request]] = []
        self.is_open = False
        self.deadline_ms: int | None = None  # set by the first tick after `start`

    def start(self) -> None:
        self.is_open, self.deadline_ms = True, None

    def add(self, connection: ClientConnection, request: Request) -> bool:
        """Defer a request. Return False if it needs an immediate response."""
        is_small = len(getattr(request.operation, "data", b"")) <= limits.DEFERRED_DATA_BYTES_MAX
        accepted = self.is_open and is_small and len(self.requests) < limits.DEFERRED_REQUESTS_MAX
        if accepted:
            self.requests.append((connection, request))
        return accepted

    def tick(self, now_ms: int) -> list[tuple[ClientConnection, Request]]:
        """Drain the buffer if the deadline has passed. Call this only while it is open."""
        if self.deadline_ms is None:
            self.deadline_ms = now_ms + limits.REQUEST_DEFERRAL_MS
        return self.drain() if now_ms >= self.deadline_ms else []

    def drain(self) -> list[tuple[ClientConnection, Request]]:
        """Stop deferring, and return the buffered requests in arrival order."""
        requests, self.requests = self.requests, []
        self.is_open, self.deadline_ms = False, None
        return requests
