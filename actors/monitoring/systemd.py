"""Reports a node's state to systemd using the sd_notify(3) protocol."""

import logging
import socket
import threading
from typing import Final

log = logging.getLogger("lessor.actors.systemd")

_TRANSITIONS: Final = ("READY", "STOPPING")
"""The fields that are announced only once. All others are repeated every second."""


class Notifier:
    """Sends notifications to the service manager. It never blocks and never raises, and any thread may use it."""

    def __init__(self, address: str) -> None:
        """`address` is the value of NOTIFY_SOCKET: a path, "@" followed by an abstract name, or "" to send nothing."""
        self._address = address
        self._socket: socket.socket | None = None
        self._warned = False
        self._unsent: dict[str, object] = {}
        self._lock = threading.Lock()

    def notify(self, **fields: object) -> None:
        """Send fields such as `READY=1` in one datagram. If the queue is full, a transition goes with the next."""
        if not self._address:
            return
        with self._lock:
            self._unsent = {name: fields[name] for name in _TRANSITIONS if name in fields} or self._unsent
            try:
                self._send(self._unsent | fields)
                self._unsent = {}
            except OSError as error:
                if not self._warned:
                    self._warned = True
                    log.warning("cannot notify systemd at NOTIFY_SOCKET=%s: %s", self._address, error.strerror or error)

    def _send(self, fields: dict[str, object]) -> None:
        lines = [f"{name}={' '.join(str(value).splitlines())}" for name, value in fields.items()]
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        if self._socket is None:  # kept open, in case the node runs out of descriptors later
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
        self._socket.sendto("\n".join(lines).encode(errors="replace"), address)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
