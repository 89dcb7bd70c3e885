"""The client's side of the event feed. See `feed` for the format."""

import zmq

from ..core.errors import Malformed
from ..core.wire.events import Event
from .packets import decode_packet, extract_packet
from .sockets import Context, make_subscriber, receive
from .subscriptions import Subscriptions
from .topics import encode_topic


class FeedSubscriber:
    """Reads the feeds of one or more nodes. All nodes publish the same events with the same revisions."""

    def __init__(
        self, context: Context, *endpoints: str, namespace: str | None = "", path: tuple[str, ...] = ()
    ) -> None:
        """Subscribe to one resource, one namespace or, by default, everything. A namespace of None selects nothing."""
        self._socket = make_subscriber(context, None if namespace is None else encode_topic(namespace, path))
        self._subscriptions = Subscriptions(self._socket, endpoints)

    def subscribe(self, topic: bytes) -> None:
        """Also receive the messages whose topics start with `topic`, on current and future connections."""
        self._socket.setsockopt(zmq.SUBSCRIBE, topic)

    def check(self) -> bool:
        """Look after the connections. Return whether all endpoints that use a host name are connected."""
        return self._subscriptions.check()

    def wait_connected(self, timeout_ms: int) -> bool:
        """Wait until at least one feed is connected. The subscription is the first thing sent on a connection."""
        return self._subscriptions.wait_connected(timeout_ms)

    def next(self, timeout_ms: int | None = None) -> Event | None:
        """Return the next event, or None on timeout. Raise `Malformed` if it cannot be decoded by this version."""
        return decode_event(self._socket.recv_multipart()) if self._subscriptions.wait(timeout_ms) else None

    def receive(self, burst: int) -> list[list[bytes]]:
        """Return up to `burst` pending messages without blocking. The first frame of each is its topic."""
        return receive(self._socket, burst)

    @property
    def descriptors(self) -> list[int]:
        """The descriptors to poll. They are edge-triggered, so call `check`, and then `receive` all messages, first."""
        return [int(self._socket.fileno()), self._subscriptions.fileno()]

    @property
    def is_connected(self) -> bool:
        """Whether at least one feed was connected at the last `check` or `next`."""
        return self._subscriptions.is_connected

    def close(self) -> None:
        self._subscriptions.close()
        self._socket.close()


def decode_event(frames: list[bytes]) -> Event:
    """Return the event in a message of the feed. Raise `Malformed` if it cannot be decoded by this version."""
    messages = decode_packet(extract_packet(frames[:2]))
    if len(messages) != 1 or not isinstance(messages[0], Event):
        raise Malformed("the feed sent a message that is not an event")
    return messages[0]
