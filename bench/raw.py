"""A minimal client for benchmarks: it multiplexes many sessions over one connection."""

import itertools
import secrets
import time
from collections import OrderedDict, defaultdict
from collections.abc import Iterable
from typing import Any

import zmq

from lessor.client.ops.status import query_status
from lessor.core.errors import BadRequest
from lessor.core.wire.commands import OpenSession, Operation, derive_proof
from lessor.core.wire.requests import Busy, Redirect, Rejected, Request, Response
from lessor.core.wire.results import SessionOpened
from lessor.transport import sockets
from lessor.transport.packets import decode_packet, encode_packet

REQUESTS_PER_PACKET = 256
RESEND_TIMEOUT_S = 1.0
"""After this long without a response, the client locates the leader and resends its requests."""
TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.1


class RawClient:
    """A connection that follows the leader across elections.

    A request keeps its number when it is resent, so it takes effect only once (P6). Each request acknowledges the
    earlier responses of its session, so that the service can discard them.
    """

    def __init__(self, endpoints: list[str], window: int = 2_000, burst: int = REQUESTS_PER_PACKET) -> None:
        """Connect to the leader. At most `window` requests are in flight, and `burst` are sent between reads."""
        self.burst = burst
        self.window = window
        self.leader_changes = 0
        self._endpoints = endpoints
        self._context = sockets.make_context()
        self._endpoint = self._find_leader()
        self._dealer = sockets.connect_dealer(self._context, self._endpoint)
        self._last_number = 0
        self._proofs: dict[int, int] = {}

    def open_sessions(self, count: int, timeout_ms: int) -> list[int]:
        """Open `count` sessions, and return their IDs."""
        keys = [secrets.token_bytes(16) for _ in range(count)]
        opened = [
            response.result for response in self.execute((0, OpenSession(key, timeout_ms, "bench")) for key in keys)
        ]
        assert all(isinstance(result, SessionOpened) for result in opened), opened[:3]
        session_ids = [result.session for result in opened]
        self._proofs.update(zip(session_ids, map(derive_proof, keys), strict=True))
        return session_ids

    def execute(self, operations: Iterable[tuple[int, Operation]]) -> list[Response]:
        """Send (session, operation) pairs and return the responses in order. Session 0 means no session."""
        responses: dict[int, Response] = {}
        first = self._last_number + 1
        # Unlike dict, OrderedDict finds its first key in constant time after many removals.
        in_flight: OrderedDict[int, Request] = OrderedDict()
        pending: defaultdict[int, OrderedDict[int, None]] = defaultdict(OrderedDict)  # by session
        source = iter(operations)
        last_received = time.monotonic()
        while True:
            # The window starts at the oldest pending request, because the service retains all later responses.
            window_used = self._last_number + 1 - next(iter(in_flight), self._last_number + 1)
            requests: list[Request] = []
            for session, operation in itertools.islice(source, max(0, min(self.burst, self.window - window_used))):
                self._last_number = number = self._last_number + 1
                pending[session][number] = None
                acked_below = next(iter(pending[session]))
                in_flight[number] = Request(session, number, acked_below, operation, self._proofs.get(session, 0))
                requests.append(in_flight[number])
            self._send(requests)
            if not in_flight:
                return [responses[number] for number in range(first, self._last_number + 1)]
            messages = self._receive()
            now = time.monotonic()
            if messages:
                last_received = now
            elif now >= last_received + TIMEOUT_S:
                raise ConnectionError(f"timed out after {TIMEOUT_S:g} s waiting for a response")
            reconnect = not messages
            for message in messages:
                if isinstance(message, Response):
                    request = in_flight.pop(message.number, None)
                    if request is not None:
                        del pending[request.session][message.number]
                        responses[message.number] = message
                elif isinstance(message, Rejected):
                    raise BadRequest(f"{in_flight.get(message.number)}: {message.reason}")
                elif isinstance(message, Busy) and message.number in in_flight:
                    self._send([in_flight[message.number]])
                elif isinstance(message, Redirect) and (message.number in in_flight or not message.number):
                    reconnect |= bool(message.number) or message.endpoint != self._endpoint  # else a request to poll
            if reconnect:
                self._follow_leader(redirected=bool(messages))
                self._send(list(in_flight.values()))

    def _follow_leader(self, *, redirected: bool) -> None:
        """Connect to the current leader, after a redirect or after a timeout."""
        endpoint = self._find_leader()
        if redirected or endpoint != self._endpoint:
            self.leader_changes += 1
            self._dealer.close()  # also discards late responses on the old connection
            self._endpoint, self._dealer = endpoint, sockets.connect_dealer(self._context, endpoint)

    def _find_leader(self) -> str:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            cluster = query_status(self._endpoints, RESEND_TIMEOUT_S)
            for node in cluster.nodes:
                if node.response and node.response.node == cluster.leader and node.response.role == "leader":
                    return node.endpoint
            time.sleep(POLL_INTERVAL_S)
        raise ConnectionError(f"timed out after {TIMEOUT_S:g} s waiting for a leader")

    def _send(self, requests: list[Request]) -> None:
        """Send the requests. Those that cannot be sent in time are resent after the next timeout."""
        deadline = time.monotonic() + RESEND_TIMEOUT_S
        for first in range(0, len(requests), REQUESTS_PER_PACKET):
            frame = encode_packet(requests[first : first + REQUESTS_PER_PACKET])
            while not sockets.send(self._dealer, [frame]):
                if time.monotonic() >= deadline:
                    return
                time.sleep(0.001)

    def _receive(self) -> list[Any]:
        if not self._dealer.poll(RESEND_TIMEOUT_S * 1000, zmq.POLLIN):
            return []
        return [message for frames in sockets.receive(self._dealer) for message in decode_packet(frames[-1])]

    def close(self) -> None:
        self._dealer.close()
        sockets.terminate_context(self._context)
