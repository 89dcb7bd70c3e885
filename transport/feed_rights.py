"""Limits each subscriber of an encrypted feed to what its key may see.

ZeroMQ lets a publisher change a connection's subscriptions only while it handles a request from that connection. A
subscription can therefore be narrowed when it arrives, but taken away only by closing the connection.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import zmq

from .descriptors import reset
from .ingress.guard import CounterSink, get_source_fd
from .ingress.inspection import is_bound_to
from .security.keys import Identity
from .sockets import Port
from .topics import SUBSCRIBE, UNSUBSCRIBE, encode_topic

_NO_CONNECTION: Final = -1


def restrict_topic(topic: bytes, identity: Identity | None) -> list[bytes]:
    """Narrow a requested topic to the topics that `identity` is allowed to see."""
    return [max(topic, scope, key=len) for scope in _find_scopes(topic, identity)]


def _find_scopes(topic: bytes, identity: Identity | None) -> list[bytes]:
    """Return the topics of the rights that overlap `topic`."""
    if identity is None:
        return []
    scopes = [b""] if identity.grants is None else [encode_topic(g.namespace, g.path) for g in identity.grants]
    return [scope for scope in scopes if scope.startswith(topic) or topic.startswith(scope)]


@dataclass(slots=True)
class _Subscriber:
    key: str
    identity: Identity | None
    """The key's owner and rights at the time of the first refused subscription, or else of the latest one."""
    scopes: set[bytes]
    """The topics of the rights that its subscriptions rely on."""
    was_refused: bool = False
    """Whether it has asked for a topic of which it could see nothing."""

    def has_lost_access(self, identity: Identity | None) -> bool:
        return identity is None or not all(scope in restrict_topic(scope, identity) for scope in self.scopes)


class FeedRights:
    """Applies the subscriptions of an XPUB in manual mode. Owned by the publishing thread."""

    def __init__(self, socket: Port, identify: Callable[[str], Identity | None], counters: CounterSink | None) -> None:
        self._socket = socket
        self._identify = identify
        self._counters = counters
        # By descriptor. ZeroMQ does not say which connection has closed, so an entry stays until its number is reused.
        self._subscribers: dict[int, _Subscriber] = {}
        self._revocations = socket.revocations()
        self._is_out_of_sync = False
        self._ignored: set[int] = set()

    def apply(self, frames: list[zmq.Frame]) -> list[bytes]:
        """Apply the request that was read last, restricted to what its sender may see. Return the topics that it adds.

        After any message that is not a subscription request, ZeroMQ attributes requests to the wrong peers until the
        queue is drained. Those requests are not applied, and their senders are forced to reconnect.
        """
        self._is_out_of_sync |= any(frame.bytes[:1] not in (SUBSCRIBE, UNSUBSCRIBE) for frame in frames)
        request = frames[0]
        fd = get_source_fd(request)
        if fd == _NO_CONNECTION:  # ZeroMQ's own report that a subscriber has gone
            return []
        if self._is_out_of_sync or len(frames) > 1:
            self._ignored.add(fd)
            return []
        key, action, topic = str(request.get("User-Id")), request.bytes[:1], request.bytes[1:]
        identity = self._identify(key)
        if action == SUBSCRIBE:
            subscriber = self._subscribers.get(fd)
            if subscriber is None or subscriber.key != key:
                subscriber = self._subscribers[fd] = _Subscriber(key, identity, set())
            scopes = _find_scopes(topic, identity)
            subscriber.scopes.update(scopes)
            if not subscriber.was_refused:
                subscriber.identity, subscriber.was_refused = identity, not scopes
        topics = restrict_topic(topic, identity)
        for allowed in topics:
            self._socket.setsockopt(zmq.SUBSCRIBE if action == SUBSCRIBE else zmq.UNSUBSCRIBE, allowed)
        return topics if action == SUBSCRIBE else []

    def on_drained(self) -> None:
        """Note that no more requests are pending."""
        self._is_out_of_sync = False
        while self._ignored:
            self._disconnect(self._ignored.pop())

    def enforce(self) -> None:
        """Disconnect the subscribers that get more than their keys now allow, or that may now get a refused topic.

        Call this before publishing.
        """
        revocations = self._socket.revocations()
        if revocations == self._revocations:
            return
        self._revocations = revocations
        for fd, subscriber in list(self._subscribers.items()):
            identity = self._identify(subscriber.key)
            if subscriber.has_lost_access(identity):
                if self._disconnect(fd) and self._counters is not None:
                    owner = f"the key of {subscriber.identity.name!r}" if subscriber.identity else "a key"
                    self._counters.warn("keys_removed", f"{owner} was removed or lost a right; closing its feed")
            elif subscriber.was_refused and identity != subscriber.identity:
                self._disconnect(fd)  # it will subscribe again with its new rights

    def _disconnect(self, fd: int) -> bool:
        """Return whether the connection was still open."""
        self._subscribers.pop(fd, None)
        spare, addresses = self._socket.spare, self._socket.addresses
        assert spare is not None
        if is_bound_to(fd, addresses):  # otherwise it may be a file by now, which must not be duplicated
            with suppress(OSError), spare.duplicate(fd) as connection:
                if is_bound_to(connection.fileno(), addresses):
                    reset(connection)
                    return True
        return False
