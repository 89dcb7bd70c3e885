"""Reports a node's state to systemd using the sd_notify(3) protocol."""

import logging
import socket

log = logging.getLogger("lessor.actors.systemd")


class Notifier:
    """Sends notifications to the service manager. Best effort: it never blocks and never raises."""

    def __init__(self, address: str) -> None:
        """`address` is the value of NOTIFY_SOCKET: a path, "@" followed by an abstract name, or "" to send nothing."""
        self._address = address
        self._socket: socket.socket | None = None
        self._warned = False

    def notify(self, **fields: object) -> None:
        """Send fields such as `READY=1` in one datagram."""
        if not self._address:
            return
        lines = [f"{name}={' '.join(str(value).splitlines())}" for name, value in fields.items()]
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            if self._socket is None:  # kept open, in case the node runs out of descriptors later
                self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
                self._socket.setblocking(False)
            self._socket.sendto("\n".join(lines).encode(errors="replace"), address)
        except OSError as error:
            if not self._warned:
                self._warned = True
                log.warning("cannot notify systemd at NOTIFY_SOCKET=%s: %s", self._address, error.strerror or error)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
