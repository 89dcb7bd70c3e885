"""A minimal client that sends any operation to real nodes, with a session whose key it knows."""

import time
from types import TracebackType
from typing import Any, Self

from lessor.core.wire.commands import (
    REQUEST_NUMBERS_PER_ATTACH,
    AttachSession,
    OpenSession,
    Operation,
    Ping,
    derive_proof,
)
from lessor.core.wire.requests import Busy, Notice, Redirect, Request, Response, SessionStolen
from lessor.core.wire.results import ClaimStatus, SessionOpened
from lessor.transport import sockets
from lessor.transport.packets import decode_packet, encode_packet

TIMEOUT_S = 30.0
RETRY_AFTER_S = 0.5
POLL_MS = 10


class Wire:
    """Sends one request at a time, retrying on the next node until one responds."""

    def __init__(self, endpoints: str, key: bytes, timeout_ms: int = 30_000) -> None:
        self.key = key
        self.timeout_ms = timeout_ms
        self.session = 0
        self.notices: list[Notice | SessionStolen] = []
        self._number = 0
        self._context = sockets.make_context()
        self._sockets = {item: sockets.connect_dealer(self._context, item) for item in endpoints.split(",")}
        self._target = next(iter(self._sockets))

    def open(self) -> Self:
        """Open a session, or find the one already opened with this key."""
        opened = self.execute(OpenSession(self.key, self.timeout_ms, "wire"))
        assert isinstance(opened, SessionOpened)
        self.session = opened.session
        return self

    def attach(self, session: int, attach: int) -> Any:
        """Take over a session with its number and key."""
        response = self.execute(AttachSession(session, self.key, attach, self.timeout_ms, "wire"))
        if isinstance(response, SessionOpened):
            self.session = session
            self._number = attach * REQUEST_NUMBERS_PER_ATTACH
        return response

    def execute(self, operation: Operation) -> Any:
        """Execute an operation and return its result. It takes effect once, however often it is retried."""
        self._number += 1
        session = 0 if isinstance(operation, OpenSession | AttachSession) else self.session
        request = encode_packet([Request(session, self._number, self._number, operation, derive_proof(self.key))])
        deadline = time.monotonic() + TIMEOUT_S
        sent_at = 0.0
        while time.monotonic() < deadline:
            if time.monotonic() - sent_at > RETRY_AFTER_S:
                if sent_at:
                    self._next()
                sent_at = time.monotonic() if sockets.send(self._sockets[self._target], [request]) else 0.0
                if not sent_at:
                    self._next()
            self._sockets[self._target].poll(POLL_MS)
            for message in self._receive():
                if isinstance(message, Response) and message.number == self._number:
                    return message.result
                if isinstance(message, Redirect | Busy) and message.number == self._number:
                    leader = getattr(message, "endpoint", "")
                    if leader in self._sockets and leader != self._target:
                        self._target, sent_at = leader, 0.0
        raise AssertionError(f"no response to {operation} in {TIMEOUT_S} s")

    def status(self, claim: int) -> ClaimStatus:
        """Return the status of a claim of this session."""
        status: ClaimStatus = self.execute(Ping((claim,))).claims[0]
        return status

    def listen(self) -> list[Notice | SessionStolen]:
        """Return the notices since the last call."""
        self._receive()
        notices, self.notices = self.notices, []
        return notices

    def abort(self) -> None:
        """Drop the connections abruptly, like a killed process."""
        self._context.destroy(linger=0)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.abort()

    def _next(self) -> None:
        names = list(self._sockets)
        self._target = names[(names.index(self._target) + 1) % len(names)]

    def _receive(self) -> list[Any]:
        messages = [
            message
            for socket in self._sockets.values()
            for frames in sockets.receive(socket)
            for message in decode_packet(frames[-1])
        ]
        self.notices += [message for message in messages if isinstance(message, Notice | SessionStolen)]
        return messages
