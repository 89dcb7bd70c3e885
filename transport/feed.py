"""The event feed: each node publishes every applied change of a lease to its subscribers.

A message has three frames: the topic, the event in the form of this release, and the event in the form of the first
release. Readers of the first release read the last frame, and refuse an event with a field that they do not know.
"""

from collections.abc import Callable
from functools import lru_cache

import zmq

from ..core import limits
from ..core.errors import Malformed
from ..core.wire.codec import dumps, to_list
from ..core.wire.events import Event
from ..core.wire.reasons import in_words
from .packets import decode_packet, encode_packet, payload
from .security.keys import Identity
from .sockets import Context, Port, publisher, readable, send, subscriber
from .subscriptions import Subscriptions

_UNSUBSCRIBED, _SUBSCRIBED = b"\x00", b"\x01"

READ_EVERY_MS = 250
"""How often subscriptions are read while nothing is published. Until then ZeroMQ keeps those of lost readers, too."""

READ_ON_MS = 5
"""The same if there may be more to read."""

TOPICS_MAX = 10_000
"""Subscribed topics that are tracked. With more, every event is published, whether it has subscribers or not."""


_SHARED = 13
"""The first items of an event are the same in both forms. In that of the first release, only `why` follows."""

_PACKET = encode_packet([])[:-1] + b"\x81"
"""The beginning of a packet with one message."""

_LISTS = [bytes([0x80 + count]) for count in range(24)]
"""How CBOR begins a list of so many items. Events have less than 24."""


def both_forms(event: Event) -> tuple[bytes, bytes]:
    """Return the packets with an event in the form of this release and in that of the first one.

    What they share is encoded once, and what events of one moment have in common is kept. To encode each packet on its
    own takes twice as long.
    """
    items = to_list(event)
    shared = dumps(items[:_SHARED])[1:]
    latest = b"".join((_PACKET, _LISTS[len(items)], shared, _encoded(*items[_SHARED:])))
    return latest, b"".join((_PACKET, _LISTS[_SHARED + 1], shared, _encoded(in_words(event))))


@lru_cache(1_000)
def _encoded(*items: int | str) -> bytes:
    return b"".join(map(dumps, items))


@lru_cache(1_000)  # most names have several events
def topic_of(namespace: str, path: tuple[str, ...]) -> bytes:
    """Return the topic of a resource's events. The topic of a namespace is a prefix of those of its resources.

    Each part ends with a zero byte, which no name contains, so the topic of `a` is not a prefix of that of `ab`.
    """
    return "".join([f"{part}\0" for part in (namespace, *path)]).encode() if namespace else b""


class FeedPublisher:
    """The publishing side of the feed, in a node."""

    def __init__(self, context: Context, endpoint: str) -> None:
        """Bind the feed's port.

        Raises:
            zmq.ZMQError: the address cannot be bound.
        """
        self.socket: Port = publisher(context, endpoint)
        self._topics: set[bytes] = set()
        self._too_many_topics = False
        self._confused = False

    def publish(self, events: tuple[Event, ...]) -> None:
        """Publish events in order. This costs nothing without subscribers."""
        self._update_topics()
        if not self._topics and not self._too_many_topics:
            return
        messages: list[list[bytes]] = []
        for event in events:
            packets = both_forms(event)
            # a claim on several paths has an event for each; a subscriber to all of them gets it several times
            messages += [[topic_of(event.namespace, path), *packets] for path in (event.path, *event.others)]
        for message in messages:  # all at once, so that ZeroMQ's thread wakes once and puts many into each TCP packet
            send(self.socket, message)

    def look(self) -> int:
        """Read what subscribers have sent. Return after how many milliseconds to do so again."""
        return READ_EVERY_MS if self._update_topics() else READ_ON_MS

    def _update_topics(self) -> bool:
        """Update the topics that have subscribers. Return whether all that has arrived was read.

        ZeroMQ also forwards a peer's request to unsubscribe from a topic that the peer never subscribed to. So such
        requests are ignored. A topic is removed only when ZeroMQ itself reports that its last subscriber has
        disconnected. Otherwise one peer could silence the feed for others.
        """
        for _ in range(limits.RECEIVE_BURST):
            try:  # not `readable`, which would keep other threads from running during a flood: see `FeedGuard`
                parts = self.socket.recv_multipart(zmq.NOBLOCK, copy=False)
            except zmq.Again:
                if self._confused:
                    self._confused = False
                    self.socket.resets += 1
                return True
            told = parts[0]
            if self.socket.identify is not None:
                self._subscribe(parts, self.socket.identify)
                continue
            kind, topic = told.bytes[:1], told.bytes[1:]
            if kind == _SUBSCRIBED and len(self._topics) < TOPICS_MAX:
                self._topics.add(topic)
            elif kind == _SUBSCRIBED:
                self._too_many_topics = True
            elif kind == _UNSUBSCRIBED and not _is_from_a_peer(told):
                self._topics.discard(topic)
        return False

    def _subscribe(self, parts: list[zmq.Frame], identify: Callable[[str], Identity | None]) -> None:
        """Do what the sender of this subscription asks for, as far as its key allows: ZeroMQ leaves that to us.

        ZeroMQ applies a subscription to the reader whose request was read last. But after anything else than a request,
        it takes one reader for another until all requests are read. Then none is followed, and all readers have to
        connect again.
        """
        # ZeroMQ does not tell whether a topic still has other readers, so from now on everything is published
        self._too_many_topics = True
        self._confused |= any(part.bytes[:1] not in (_SUBSCRIBED, _UNSUBSCRIBED) for part in parts)
        told = parts[0]
        if self._confused or len(parts) > 1 or not _is_from_a_peer(told):
            return
        option = zmq.SUBSCRIBE if told.bytes[:1] == _SUBSCRIBED else zmq.UNSUBSCRIBE
        for allowed in topics_within(told.bytes[1:], identify(str(told.get("User-Id")))):
            self.socket.setsockopt(option, allowed)


def topics_within(topic: bytes, reader: Identity | None) -> list[bytes]:
    """Return the topics below this one, or this one itself, whose events a reader may see."""
    if reader is None:
        return []
    if reader.grants is None:
        return [topic]
    visible = [topic_of(grant.namespace, grant.path) for grant in reader.grants]
    return [max(topic, each, key=len) for each in visible if each.startswith(topic) or topic.startswith(each)]


def _is_from_a_peer(told: zmq.Frame) -> bool:
    try:
        return bool(told.get("Peer-Address"))
    except zmq.ZMQError:
        return False


class FeedSubscriber:
    """A reader of the feeds of one or more nodes, which all publish the same events under the same revisions."""

    def __init__(self, context: Context, *endpoints: str, namespace: str = "", path: tuple[str, ...] = ()) -> None:
        """Subscribe to the events of a resource, of a namespace, or to all."""
        self._socket = subscriber(context, topic_of(namespace, path))
        self._subscriptions = Subscriptions(self._socket, endpoints)

    def wait_connected(self, timeout_ms: int) -> bool:
        """Wait until one feed is connected. The subscription is then sent before anything else."""
        return self._subscriptions.wait_connected(timeout_ms)

    def next(self, timeout_ms: int | None = None) -> Event | None:
        """Return the next event, None if none arrived in time.

        Raises:
            Malformed: the message is not an event of this version.
        """
        return self._take() if self._subscriptions.wait(timeout_ms) else None

    def _take(self) -> Event:
        frames = self._socket.recv_multipart()
        messages = decode_packet(payload(frames[:2]))
        if len(messages) != 1 or not isinstance(messages[0], Event):
            raise Malformed("the feed sent something that is not an event")
        return messages[0]

    def fileno(self) -> int:
        """Return the descriptor that signals changes. Read everything available before waiting for it."""
        return int(self._socket.fileno())

    @property
    def readable(self) -> bool:
        """Whether something has arrived. The descriptor may not signal it again."""
        return readable(self._socket)

    def arrived(self) -> tuple[list[Event], bool]:
        """Return the events that have arrived, without waiting, and whether there were unreadable messages."""
        events: list[Event] = []
        garbled = False
        self._subscriptions.check()
        while readable(self._socket):
            try:
                events.append(self._take())
            except Malformed:
                garbled = True
        return events, garbled

    def close(self) -> None:
        """Disconnect from the feed."""
        self._subscriptions.close()
        self._socket.close()
