"""The event feeds of all nodes, for a watch: they only tell that something has happened."""

import weakref

from ...core.effects import Role
from ...core.endpoints import of_role
from ...transport import native, sockets
from ...transport.feed import FeedSubscriber
from ...transport.security.keys import Credentials
from ..sansio.protocol import Protocol
from ..sansio.watch import WatchState
from .connection import BaseConnection
from .process import replace_after_fork


class _Shared:
    """The ZeroMQ context that all watches of one client share, and the number of these watches."""

    def __init__(self, credentials: Credentials | None) -> None:
        self.context = sockets.make_context(credentials)
        self.users = 0


_shared: "weakref.WeakKeyDictionary[Protocol, _Shared]" = weakref.WeakKeyDictionary()
_lock = native.allocate_rlock()  # also the garbage collector may close a watch


def _replace_lock() -> None:
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = native.allocate_rlock()


replace_after_fork(_replace_lock)


class Feed:
    """A subscription at every node, to be read by one thread."""

    def __init__(self, connection: BaseConnection, state: WatchState) -> None:
        """Subscribe to the watched namespace and path."""
        self._protocol = connection.protocol  # which a fork replaces: the child shares nothing with its parent
        endpoints = self._protocol.endpoints
        feeds = [of_role(endpoint, Role.FEED) for endpoint in endpoints]
        with _lock:
            shared = _shared.get(self._protocol)
            if shared is None:
                shared = _shared[self._protocol] = _Shared(self._protocol.credentials)
            shared.users += 1
        self._from: _Shared | None = shared
        self._subscriber = FeedSubscriber(shared.context, *feeds, namespace=state.namespace, path=state.path)

    def fileno(self) -> int:
        """Return the descriptor that tells of changes."""
        return self._subscriber.fileno()

    @property
    def readable(self) -> bool:
        """Whether something has arrived; the descriptor need not tell of it again."""
        return self._subscriber.readable

    def read(self, state: WatchState) -> None:
        """Pass the events that have arrived to the watch."""
        events, garbled = self._subscriber.arrived()
        state.hint(events)
        if garbled:  # a node of another version sent it; it may have been an event for this watch
            state.look()

    def close(self) -> sockets.Context | None:
        """Leave the feeds; return the context if nobody uses it any more: to end it takes a moment."""
        if self._from is None:
            return None
        self._subscriber.close()
        with _lock:
            shared, self._from = self._from, None
            shared.users -= 1
            if shared.users:
                return None
            _shared.pop(self._protocol, None)
        return shared.context
