"""Ends a session by its number, which the public client cannot do."""

import time
from contextlib import ExitStack

from ..client.shared.credentials import credentials_of
from ..core.wire.commands import EndSession
from ..core.wire.requests import Answer, Request
from ..transport import sockets
from ..transport.packets import decode_packet, encode_packet

POLL_MS = 5


def end_session(endpoint: str, session: int, timeout: float, key: str = "") -> bool:
    """Ask the node at `endpoint` to end the session; return whether it has certainly ended."""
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
            if socket.poll(POLL_MS):
                answers = [message for frames in sockets.receive(socket) for message in decode_packet(frames[-1])]
                # Any Answer means that the session has ended, even if it did not exist. After other messages, such as
                # a redirect to another leader, the caller has to try again.
                return any(isinstance(answer, Answer) for answer in answers)
        return False
