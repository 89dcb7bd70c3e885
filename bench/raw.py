"""A minimal client for benchmarks: it sends requests of many sessions over one connection."""

import itertools
import secrets
import time
from collections import OrderedDict, defaultdict
from collections.abc import Iterable
from typing import Any

import zmq

from lessor.client.status import ask_status
from lessor.core.errors import BadRequest
from lessor.core.wire.commands import OpenSession, Operation, proof_of
from lessor.core.wire.requests import Answer, Busy, Redirect, Rejected, Request
from lessor.core.wire.results import SessionOpened
from lessor.transport import sockets
from lessor.transport.packets import decode_packet, encode_packet

PACKET_REQUESTS = 256
SILENCE_S = 1.0
"""After this time without an answer, the client looks for the leader and sends its requests again."""
GIVE_UP_S = 60.0
POLL_S = 0.1


class RawClient:
    """A connection to the leader, also after another node was elected.

    A request keeps its number when it is sent again, so it takes effect once (P6). Each request acknowledges the
    earlier answers of its session, so that the service does not have to store them.
    """

    def __init__(self, endpoints: list[str], window: int = 2_000, burst: int = PACKET_REQUESTS) -> None:
        """Connect to the leader. At most `window` requests are open, and `burst` are sent between two responses."""
        self.burst = burst
        self.window = window
        self.leader_changes = 0
        self._endpoints = endpoints
        self._context = sockets.make_context()
        self._endpoint = self._find_leader()
        self._dealer = sockets.dealer(self._context, self._endpoint)
        self._last_number = 0
        self._proofs: dict[int, int] = {}

    def open_sessions(self, count: int, timeout_ms: int) -> list[int]:
        """Open `count` sessions, and return their numbers."""
        keys = [secrets.token_bytes(16) for _ in range(count)]
        opened = [answer.result for answer in self.ask((0, OpenSession(key, timeout_ms, "bench")) for key in keys)]
        assert all(isinstance(one, SessionOpened) for one in opened), opened[:3]
        numbers = [one.session for one in opened]
        self._proofs.update(zip(numbers, map(proof_of, keys), strict=True))
        return numbers

    def ask(self, operations: Iterable[tuple[int, Operation]]) -> list[Answer]:
        """Return the answers to these operations, in order. Each operation comes with its session (0: none)."""
        found: dict[int, Answer] = {}
        first = self._last_number + 1
        # Ordered dicts find their first key at once, however many keys were removed before.
        under_way: OrderedDict[int, Request] = OrderedDict()
        open_in: defaultdict[int, OrderedDict[int, None]] = defaultdict(OrderedDict)  # by session
        source = iter(operations)
        heard = time.monotonic()
        while True:
            # Counted from the oldest open request: the service stores the answers to all later ones of its session.
            spanned = self._last_number + 1 - next(iter(under_way), self._last_number + 1)
            requests: list[Request] = []
            for session, operation in itertools.islice(source, max(0, min(self.burst, self.window - spanned))):
                self._last_number = number = self._last_number + 1
                open_in[session][number] = None
                acked_below = next(iter(open_in[session]))
                under_way[number] = Request(session, number, acked_below, operation, self._proofs.get(session, 0))
                requests.append(under_way[number])
            self._send(requests)
            if not under_way:
                return [found[number] for number in range(first, self._last_number + 1)]
            messages = self._receive()
            now = time.monotonic()
            if messages:
                heard = now
            elif now >= heard + GIVE_UP_S:
                raise ConnectionError(f"timed out after {GIVE_UP_S:g} s waiting for an answer")
            reconnect = not messages
            for message in messages:
                if isinstance(message, Answer):
                    request = under_way.pop(message.number, None)
                    if request is not None:
                        del open_in[request.session][message.number]
                        found[message.number] = message
                elif isinstance(message, Rejected):
                    raise BadRequest(f"{under_way.get(message.number)}: {message.reason}")
                elif isinstance(message, Busy) and message.number in under_way:
                    self._send([under_way[message.number]])
                elif isinstance(message, Redirect) and (message.number in under_way or not message.number):
                    reconnect = True
            if reconnect:
                self._follow_leader(redirected=bool(messages))
                self._send(list(under_way.values()))

    def _follow_leader(self, *, redirected: bool) -> None:
        """Connect to the current leader, after a redirect or after a time without answers."""
        endpoint = self._find_leader()
        if redirected or endpoint != self._endpoint:
            self.leader_changes += 1
            self._dealer.close()  # also discards late answers of the old connection
            self._endpoint, self._dealer = endpoint, sockets.dealer(self._context, endpoint)

    def _find_leader(self) -> str:
        deadline = time.monotonic() + GIVE_UP_S
        while time.monotonic() < deadline:
            cluster = ask_status(self._endpoints, SILENCE_S)
            for node in cluster.nodes:
                if node.answer and node.answer.node == cluster.leader and node.answer.role == "leader":
                    return node.endpoint
            time.sleep(POLL_S)
        raise ConnectionError(f"timed out after {GIVE_UP_S:g} s waiting for a leader")

    def _send(self, requests: list[Request]) -> None:
        """Send the requests. Those that cannot be sent in time are sent again after the next silence."""
        deadline = time.monotonic() + SILENCE_S
        for first in range(0, len(requests), PACKET_REQUESTS):
            frame = encode_packet(requests[first : first + PACKET_REQUESTS])
            while not sockets.send(self._dealer, [frame]):
                if time.monotonic() >= deadline:
                    return
                time.sleep(0.001)

    def _receive(self) -> list[Any]:
        if not self._dealer.poll(SILENCE_S * 1000, zmq.POLLIN):
            return []
        return [message for frames in sockets.receive(self._dealer) for message in decode_packet(frames[-1])]

    def close(self) -> None:
        """Close the connection."""
        self._dealer.close()
        sockets.end_context(self._context)
