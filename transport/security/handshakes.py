"""Says why a connection does not come about because of keys.

ZeroMQ's handshake fails in silence. Only the events of a socket's monitor tell that it failed, and often not how: the
other side may have hung up first. Then this asks the port itself, whose greeting names its mechanism (ZMTP 3.1).
"""

import socket
import time
from typing import Final

import zmq

from .. import native
from .keys import Credentials

GREETING_S: Final = 2.0
"""How long a port may take to greet."""

ASK_AGAIN_S: Final = 0.5
"""How long to wait before a port is asked again that did not greet."""

MISMATCH: Final = int(zmq.Event.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH)
CRYPTOGRAPHIC: Final = int(zmq.Event.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC)

_SIGNATURE: Final = b"\xff\0\0\0\0\0\0\0\1\x7f\3"
_MECHANISM: Final = slice(12, 32)


def mechanism_of(host: str, port: int) -> str:
    """Return the mechanism in the greeting of a port: `NULL` without keys, `CURVE` with keys, "" without a greeting."""
    greeting = b""
    try:
        with socket.create_connection((host, port), GREETING_S) as connection:
            connection.sendall(_SIGNATURE)
            while len(greeting) < _MECHANISM.stop and (part := connection.recv(64)):
                greeting += part
    except OSError:
        return ""
    return greeting[_MECHANISM].rstrip(b"\0").decode("ascii", "replace")


class Handshakes:
    """The handshakes of one connection, from the side that connects."""

    def __init__(self, endpoint: str, credentials: Credentials | None) -> None:
        """Start without a handshake."""
        self.refusal = ""
        """Why the other side refuses the connection, as far as known."""
        self.unsure = False
        """Whether it is still to be found out why a handshake failed."""
        self._endpoint = endpoint
        self._credentials = credentials
        self._asking = False
        self._asked_at = -ASK_AGAIN_S
        self._failures = 0

    def learn(self, event: int, detail: int) -> None:
        """Take an event of the monitor, with its value."""
        match event:
            case zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_CLOSED:  # CLOSED: nobody listens there
                self.refusal, self.unsure, self._failures = "", False, 0
            case zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL if detail == MISMATCH:
                self.refusal = self._mismatch()
            case zmq.EVENT_HANDSHAKE_FAILED_AUTH if self._credentials is not None:
                key = self._credentials
                self.refusal = (
                    f"{self._endpoint} does not accept the key of {key.name!r} in {key.path}: it is unknown there, or "
                    "was removed"
                )
            case zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL if not self._asking:
                self._failures += 1
                if self._credentials is not None and self._failures < len(self._credentials.services):
                    self.unsure = True  # the next key of the service may be right
                elif time.monotonic() - self._asked_at >= ASK_AGAIN_S:
                    self.unsure = self._asking = True
                    try:
                        native.start_thread(self._ask, "lessor-greeting")
                    except RuntimeError:  # the system allows no more threads now
                        self.unsure = self._asking = False

    def _ask(self) -> None:
        host, _, port = self._endpoint.removeprefix("tcp://").rpartition(":")
        mechanism = mechanism_of(host.strip("[]"), int(port))
        if mechanism == ("NULL" if self._credentials else "CURVE"):
            self.refusal = self._mismatch()
        elif mechanism == "CURVE" and self._credentials is not None:
            self.refusal = f"{self._endpoint} has another service key than the one in {self._credentials.path}"
        self._asked_at = time.monotonic()
        self.unsure = self._asking = False

    def _mismatch(self) -> str:
        if self._credentials is None:
            return f"{self._endpoint} accepts only clients with a key: give one with key=, --key or LESSOR_KEY"
        return f"{self._endpoint} uses no keys: connect without one (key=, --key or LESSOR_KEY)"
