"""Decides which keys may open a connection to this node's ports.

ZeroMQ asks over its ZAP protocol, in a thread of pyzmq's authenticator. Without one, CURVE would let every key in. The
keys are asked for again with each message (`Guard`), so that a removed one is refused at once.
"""

import logging
from typing import Final, Protocol

from zmq.auth.thread import ThreadAuthenticator

from ..security.keys import KeyDirectory
from ..sockets import ZAP_CLIENTS, ZAP_NODES, KeyedContext

QUIET: Final = logging.getLogger("lessor.zap")
"""For pyzmq's authenticator, which would log keys."""
QUIET.setLevel(logging.CRITICAL + 1)


class Counters(Protocol):
    """Where refused connections are counted and logged."""

    def warn(self, name: str, text: str) -> None:
        """Count an occurrence, and log it."""
        ...


class Authentication(ThreadAuthenticator):
    """Runs from its creation until `stop`, which comes before the end of the context."""

    def __init__(self, context: KeyedContext, keys: KeyDirectory, counters: Counters) -> None:
        """Let the ports of a context use these keys, and start the thread."""
        super().__init__(context, log=QUIET)
        context.keys = keys
        self._keys = keys
        self._counters = counters
        self._address = ""
        for domain in (ZAP_CLIENTS, ZAP_NODES):
            self.configure_curve_callback(domain.decode(), self)
        self.start()

    async def handle_zap_message(self, msg: list[bytes]) -> None:
        """Answer one question. They come one after another."""
        self._address = msg[3].decode("ascii", "replace").removeprefix("::ffff:") if len(msg) > 3 else "unknown"
        await super().handle_zap_message(msg)

    def callback(self, domain: str, key: bytes) -> bool:
        """Return whether a key may open a connection to a port of this domain."""
        client = domain == ZAP_CLIENTS.decode()
        if self._keys.identify(key.decode(), client=client):
            return True
        self._keys.refresh()  # its file may have just been added
        if self._keys.identify(key.decode(), client=client):
            return True
        whose = "of a client" if client else "of a node"
        other = self._keys.identify(key.decode(), client=not client)
        what = (
            f"the key of {other.name!r}, which is not one {whose}"
            if other
            else f"a key that is not known as one {whose}"
        )
        self._counters.warn("keys_unknown", f"{self._address} tried to connect with {what}")
        return False
