"""Decides which keys may connect to this node's ports.

ZeroMQ submits each handshake over its ZAP protocol to pyzmq's authenticator. Without an authenticator, CURVE
would accept any key. `IngressGuard` checks the key again on every message, so that revocation takes effect at once.
"""

import logging
import threading
from contextlib import suppress
from typing import Final

import zmq
from zmq.auth import Authenticator

from ...platforms.internal_threads import mark_internal_thread
from ..security.keys import Keyring
from ..sockets import ZAP_CLIENTS, ZAP_NODES, SecureContext
from ..waker import make_waker
from .guard import CounterSink

SILENT_LOG: Final = logging.getLogger("lessor.zap")
"""A muted logger for pyzmq's authenticator, which would otherwise log keys."""
SILENT_LOG.setLevel(logging.CRITICAL + 1)


class KeyAuthenticator(Authenticator):
    """Holds up handshakes until `serve` is called. Call `stop` before terminating the context.

    pyzmq's own thread is of no use, because it polls with the default event loop, which on Windows cannot do that.
    """

    def __init__(self, context: SecureContext, keys: Keyring, counters: CounterSink) -> None:
        super().__init__(context, log=SILENT_LOG)
        context.keys = keys
        self._keys = keys
        self._counters = counters
        self._address = ""
        for domain in (ZAP_CLIENTS, ZAP_NODES):
            self.configure_curve_callback(domain.decode(), self)
        self._waker = make_waker()
        self._thread = threading.Thread(target=self._run, name="lessor-keys", daemon=True)
        try:
            self.start()
        except BaseException:
            self.stop()
            raise

    def serve(self) -> None:
        """Start deciding. The keys stored in the cluster must have been loaded, or their clients would be rejected."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and close the sockets. Idempotent."""
        self._waker.wake()
        if self._thread.is_alive():
            self._thread.join()
        self._waker.close()
        super().stop()

    def _run(self) -> None:
        mark_internal_thread()
        poller, waker = zmq.Poller(), self._waker.fileno()
        poller.register(waker, zmq.POLLIN)
        poller.register(self.zap_socket, zmq.POLLIN)
        while waker not in dict(poller.poll()):
            request = self.zap_socket.recv_multipart()
            address = request[3].decode("ascii", "replace") if len(request) > 3 else "unknown"
            self._address = address.removeprefix("::ffff:")  # for `callback`
            with suppress(StopIteration):  # the coroutine could only wait for `callback`, so it needs no event loop
                self.handle_zap_message(request).send(None)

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
