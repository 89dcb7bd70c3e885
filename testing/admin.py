"""Ends another client's session by ID, an operation that the public client does not offer."""

import time
from contextlib import ExitStack

from ..client.shared.credentials import credentials_of
from ..core.wire.commands import EndSession
from ..core.wire.requests import Answer, Request
from ..transport import sockets
from ..transport.packets import decode_packet, encode_packet

POLL_INTERVAL_MS = 5


def end_session(endpoint: str, session: int, timeout: float, key: str = "") -> bool:
    """Send `EndSession` to the node at `endpoint`, and return whether the node confirmed it."""
    with ExitStack() as stack:
        context = sockets.make_context(credentials=credentials_of(key))
        stack.callback(context.destroy, linger=0)
        socket, monitor = sockets.watched_dealer(context, endpoint)
        stack.callback(sockets.end_monitor, socket, monitor)
        request = encode_packet([Request(0, 1, 0, EndSession(session))])
        deadline = time.monotonic() + timeout
        sent = False
        while time.monotonic() < deadline:
            socket.learn(monitor)
            sent = sent or sockets.send(socket, [request])
            if socket.poll(POLL_INTERVAL_MS):
                responses = [message for frames in sockets.receive(socket) for message in decode_packet(frames[-1])]
                # Any result confirms that the session is gone, even if it never existed. After anything else, such as
                # a redirect to another leader, the caller must retry.
                return any(isinstance(response, Answer) for response in responses)
        return False
