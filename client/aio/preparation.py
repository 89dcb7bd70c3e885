"""Gets ready to open sockets without blocking the event loop.

Opening the first socket would wait for the threads that test whether ZeroMQ can start its own, and then for the first
lookup of a host name. This starts both, and lets the loop check on them.
"""

from collections.abc import Iterable
from contextlib import suppress

from ...platforms import native
from ...platforms.fd_limits import NoDescriptors, start_trial_threads
from ...transport import resolver, sockets
from ...transport.local.endpoint import find_directory
from ...transport.security.keys import Credentials


class Preparation:
    """Serves one ZeroMQ context and its sockets."""

    def __init__(self) -> None:
        self._trial: list[native.Thread] | None = None
        self._has_threads = False

    def is_ready(self, endpoints: Iterable[str], *, needs_context: bool) -> bool:
        """Start what is needed to connect to the endpoints, and return whether it has finished."""
        remote = [endpoint for endpoint in endpoints if find_directory([endpoint]) is None]
        is_resolving = True in [resolver.start_first_lookup(endpoint) for endpoint in remote]
        if needs_context and self._trial is None:
            self._trial = []
            with suppress(NoDescriptors):  # `make_context` will try again, and report the shortage
                self._trial = start_trial_threads(sockets.CONTEXT_THREADS)
                self._has_threads = True
        return not is_resolving and True not in [thread.is_alive() for thread in self._trial or ()]

    def make_context(self, credentials: Credentials | None) -> sockets.Context:
        """Create the context. The check that ZeroMQ can start its threads is valid only once, so a retry repeats it."""
        has_threads, self._has_threads, self._trial = self._has_threads, False, None
        return sockets.make_context(credentials, has_threads=has_threads)
