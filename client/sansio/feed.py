"""Decides what the watches of one client subscribe to, and which of them a message on the feed is for.

No topic is ever unsubscribed. Nodes go on encoding events for such a topic even after its subscriber has disconnected,
and a node with keys would also end other subscriptions that it has narrowed to the same right. The client instead
replaces its connections, once the topics that it no longer needs have become expensive.
"""

from collections.abc import Hashable
from typing import Final

from ...transport.topics import list_prefixes

TOPIC_BYTES_MAX: Final = 128
"""Longer topics are cut. Each byte costs a node tens of bytes of memory."""

TOPICS_MAX: Final = 4_000
"""If the watches need more topics, they are cut further. A connection carries at most twice as many subscriptions,
which stays below `FEED_READER_BYTES_MAX`."""

SPARE_TOPICS: Final = 200
"""The subscriptions that a connection may carry beyond two for each watch. Nodes track only so many topics."""

STRAYS_MAX: Final = 1_000
STRAYS_PER_WATCH: Final = 20
"""How many messages for closed watches are cheaper than new connections, after which each watch polls a few times."""


class FeedTopics[W: Hashable]:
    """The topics of a client's watches, and the subscriptions that its connections have made for them."""

    def __init__(self) -> None:
        self._topics: dict[W, bytes] = {}
        self._watches: dict[bytes, set[W]] = {}
        self._needed: dict[bytes, int] = {}  # the number of watches for each cut topic
        self._length = TOPIC_BYTES_MAX
        self._unsent: set[bytes] = set()
        self._sent = self._strays = 0

    @property
    def watches(self) -> list[W]:
        return list(self._topics)

    @property
    def needs_new_connections(self) -> bool:
        """Whether the current connections carry too many subscriptions, or too many messages that nobody wants."""
        sent_max = min(2 * len(self._topics) + SPARE_TOPICS, 2 * TOPICS_MAX)
        is_crowded = bool(self._unsent) and self._sent + len(self._unsent) > sent_max
        return is_crowded or self._strays > STRAYS_MAX + STRAYS_PER_WATCH * len(self._topics)

    def add(self, watch: W, topic: bytes) -> None:
        """Add a watch. Its topic is sent even if it was before, because the key's rights may have grown since then."""
        if watch not in self._topics:
            self._topics[watch] = topic
            self._watches.setdefault(topic, set()).add(watch)
            self._need(topic)

    def remove(self, watch: W) -> None:
        if (topic := self._topics.pop(watch, None)) is None:
            return
        self._watches[topic].remove(watch)
        if not self._watches[topic]:
            del self._watches[topic]
        cut = topic[: self._length]
        self._needed[cut] -= 1
        if not self._needed[cut]:
            del self._needed[cut]
            self._unsent.discard(cut)

    def start_over(self) -> None:
        """Prepare the subscriptions for new connections."""
        self._length = TOPIC_BYTES_MAX
        while len({topic[: self._length] for topic in self._watches}) > TOPICS_MAX:
            self._length = self._length * 3 // 4
        self._needed, self._unsent, self._sent, self._strays = {}, set(), 0, 0
        for topic in self._topics.values():
            self._need(topic)

    def take_subscriptions(self) -> set[bytes]:
        """Return the topics to subscribe to now."""
        unsent, self._unsent = self._unsent, set()
        self._sent += len(unsent)
        return unsent

    def route(self, topic: bytes) -> list[W]:
        """Return the watches of a message's path and of the paths above it."""
        watches = [watch for prefix in list_prefixes(topic) for watch in self._watches.get(prefix, ())]
        if not watches and topic[: self._length] not in self._needed:
            self._strays += 1
        return watches

    def _need(self, topic: bytes) -> None:
        cut = topic[: self._length]
        self._needed[cut] = self._needed.get(cut, 0) + 1
        self._unsent.add(cut)
