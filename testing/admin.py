"""Ends another client's session by ID, an operation that the public client does not offer."""

import time
from contextlib import ExitStack

from ..client.shared.settings.credentials import load_credentials
from ..core.wire.commands import EndSession
from ..core.wire.requests import Request, Response
from ..transport import sockets
from ..transport.packets import decode_packet, encode_packet

POLL_INTERVAL_MS = 5


def end_session(endpoint: str, session: int, timeout: float, key: str = "") -> bool:
    """Send `EndSession` to the node at `endpoint`, and return whether the node confirmed it."""
    with ExitStack() as stack:
        context = sockets.make_context(credentials=load_credentials(key))
        stack.callback(context.destroy, linger=0)
        socket, monitor = sockets.connect_monitored_dealer(context, endpoint)
        stack.callback(sockets.close_monitor, socket, monitor)
        request = encode_packet([Request(session=0, number=1, acked_below=0, operation=EndSession(session))])
        deadline = time.monotonic() + timeout
        sent = False
        while time.monotonic() < deadline:
            socket.read_monitor(monitor)
            sent = sent or sockets.send(socket, [request])
            if socket.poll(POLL_INTERVAL_MS):
                responses = [message for frames in sockets.receive(socket) for message in decode_packet(frames[-1])]
                # Any result confirms that the session is gone, even if it never existed. On any other response, such
                # as a redirect to another leader, the caller must retry.
                return any(isinstance(response, Response) for response in responses)
        return False
