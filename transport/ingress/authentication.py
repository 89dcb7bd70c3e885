"""Decides which keys may connect to this node's ports.

ZeroMQ submits each handshake over its ZAP protocol to pyzmq's authenticator thread. Without an authenticator, CURVE
would accept any key. `Guard` checks the key again on every message, so that revocation takes effect immediately.
"""

import logging
from typing import Final

from zmq.auth.thread import ThreadAuthenticator

from ..internal_threads import mark_internal_thread
from ..security.keys import KeyDirectory
from ..sockets import ZAP_CLIENTS, ZAP_NODES, SecureContext
from .guard import CounterSink

SILENT_LOG: Final = logging.getLogger("lessor.zap")
"""A muted logger for pyzmq's authenticator, which would otherwise log keys."""
SILENT_LOG.setLevel(logging.CRITICAL + 1)


class KeyAuthenticator(ThreadAuthenticator):
    """Starts running as soon as it is constructed. Call `stop` before terminating the context."""

    def __init__(self, context: SecureContext, keys: KeyDirectory, counters: CounterSink) -> None:
        super().__init__(context, log=SILENT_LOG)
        context.keys = keys
        self._keys = keys
        self._counters = counters
        self._address = ""
        for domain in (ZAP_CLIENTS, ZAP_NODES):
            self.configure_curve_callback(domain.decode(), self)
        self.start()

    async def handle_zap_message(self, msg: list[bytes]) -> None:
        """Remember the peer's address for `callback`. This is safe because requests are handled one at a time."""
        mark_internal_thread()  # pyzmq starts this thread
        self._address = msg[3].decode("ascii", "replace").removeprefix("::ffff:") if len(msg) > 3 else "unknown"
        await super().handle_zap_message(msg)

    def callback(self, domain: str, key: bytes) -> bool:
        """Return whether `key` may connect to a port in `domain`."""
        is_client = domain == ZAP_CLIENTS.decode()
        if self._keys.identify(key.decode(), client=is_client):
            return True
        self._keys.refresh()  # the key's file may have just been added
        if self._keys.identify(key.decode(), client=is_client):
            return True
        expected = "client" if is_client else "node"
        if identity := self._keys.identify(key.decode(), client=not is_client):
            description = f"the key of {identity.name!r}, which is not a {expected} key"
        else:
            description = f"an unknown {expected} key"
        self._counters.warn("keys_unknown", f"{self._address} tried to connect with {description}")
        return False
