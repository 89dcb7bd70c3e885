"""The topics of the event feed, and the requests that subscribe to them."""

from functools import lru_cache
from typing import Final

UNSUBSCRIBE: Final = b"\x00"
SUBSCRIBE: Final = b"\x01"


@lru_cache(1_000)  # most resources produce several events
def encode_topic(namespace: str, path: tuple[str, ...]) -> bytes:
    """Return the topic for a resource's events. A namespace's topic is a prefix of its resources' topics.

    Each segment ends with a NUL byte, which names cannot contain, so subscribing to `a` does not match `ab`.
    """
    return "".join([f"{segment}\0" for segment in (namespace, *path)]).encode() if namespace else b""


def list_prefixes(topic: bytes) -> list[bytes]:
    """Return the topics that include a resource's topic: those of everything, its namespace, its parents and itself."""
    prefixes, end = [b""], 0
    while end := topic.find(b"\0", end) + 1:
        prefixes.append(topic[:end])
    return prefixes
