"""Subscribes a watch to the event feeds of all nodes. Feed events are only hints that something has changed."""

import weakref
from collections.abc import Callable

from ....core.effects import Role
from ....core.endpoints import for_role
from ....platforms import native
from ....transport import sockets
from ....transport.local.endpoint import find_directory
from ....transport.security.keys import Credentials
from ...runtime.process import register_fork_hook
from ...sansio.protocol import Protocol
from ...sansio.watch import WatchState
from ..connection import BaseConnection


class _SharedContext:
    """A reference-counted ZeroMQ context, shared by all watches of one client."""

    def __init__(self, context: sockets.Context, credentials: Credentials | None) -> None:
        self.context = context
        self.credentials = credentials
        self.references = 0


_contexts: "weakref.WeakKeyDictionary[Protocol, _SharedContext]" = weakref.WeakKeyDictionary()
_lock = native.allocate_rlock()  # reentrant, because the garbage collector can close a watch at any point


def _replace_lock() -> None:
    global _lock  # noqa: PLW0603 - a thread in the parent may have been holding it
    _lock = native.allocate_rlock()


register_fork_hook(_replace_lock)


def has_context(protocol: Protocol) -> bool:
    """Return whether a new feed can share the context of another."""
    return protocol in _contexts


class Feed:
    """A subscription to the watched namespace and path on every node. Only one thread may read it."""

    def __init__(
        self,
        connection: BaseConnection,
        state: WatchState,
        make_context: Callable[[Credentials | None], sockets.Context] = sockets.make_context,
    ) -> None:
        self._make_context = make_context
        self._protocol = connection.protocol  # replaced on fork, so a child never shares a context with its parent
        self._namespace, self._path = state.namespace, state.path
        self._subscribe()

    def _subscribe(self) -> None:
        from ....transport.feed_subscriber import FeedSubscriber  # noqa: PLC0415 - most clients never watch

        endpoints, credentials = self._protocol.endpoints, self._protocol.credentials
        node = self._local_node = self._protocol.local_node
        if find_directory(endpoints):
            endpoints, credentials = ([node.address], node.credentials) if node else ([], None)
        feeds = [for_role(endpoint, Role.FEED) for endpoint in endpoints]
        with _lock:
            shared = _contexts.get(self._protocol)
            if shared is None or shared.credentials != credentials:
                shared = _contexts[self._protocol] = _SharedContext(self._make_context(credentials), credentials)
            shared.references += 1
        self._shared: _SharedContext | None = shared
        self._subscriber = FeedSubscriber(shared.context, *feeds, namespace=self._namespace, path=self._path)

    def fileno(self) -> int:
        """Return the file descriptor to poll for events."""
        return self._subscriber.fileno()

    @property
    def is_outdated(self) -> bool:
        """Whether a local node has started, so that `read` will subscribe again, perhaps with a new context."""
        return self._local_node is not self._protocol.local_node

    @property
    def readable(self) -> bool:
        """Whether events are pending. The descriptor is edge-triggered, so it may not report them again."""
        return self._subscriber.is_readable or self.is_outdated

    def read(self, state: WatchState) -> None:
        """Pass pending events to the watch."""
        if self.is_outdated:
            if (context := self.close()) is not None:
                sockets.terminate_context(context, wait_s=0)
            self._subscribe()
            state.request_poll()
        events, undecodable = self._subscriber.drain()
        state.hint(events)
        state.has_feed = self._subscriber.is_connected
        if undecodable:  # sent by a node running a different version, and possibly relevant to this watch
            state.request_poll()

    def close(self) -> sockets.Context | None:
        """Unsubscribe. If the context is now unused, return it for the caller to terminate (which can block)."""
        if self._shared is None:
            return None
        self._subscriber.close()
        with _lock:
            shared, self._shared = self._shared, None
            shared.references -= 1
            if shared.references:
                return None
            if _contexts.get(self._protocol) is shared:
                del _contexts[self._protocol]
        return shared.context
