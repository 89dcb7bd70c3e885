"""Packets: a frame of CBOR with a version and several messages; between nodes also with the identity of the sender."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from ..core import limits
from ..core.errors import Malformed
from ..core.value import value
from ..core.wire.codec import INT_MAX, dumps, from_list, loads, to_list

VERSION: Final = 1
"""The version of the protocol. A packet of another version is refused as a whole."""


@value
class Sender:
    """The sender of a packet between nodes: its cluster, its number, and the incarnation of its data directory."""

    cluster: int
    node: int
    incarnation: int


@value
class BadMessage:
    """Stands for a message that could not be read. The other messages of its packet are valid."""

    raw: Any
    error: str


def encode_packet(messages: Iterable[Any]) -> bytes:
    """Encode a packet between a client and a gateway, or of the feed."""
    return dumps([VERSION, list(map(to_list, messages))])


def decode_packet(frame: bytes) -> list[Any]:
    """Return the messages of a packet, with a `BadMessage` for each that cannot be read.

    Raises:
        Malformed: the frame is not a packet of this version.
    """
    return _messages(_parts(frame, 2)[1])


def encode_peer_packet(sender: Sender, messages: Iterable[Any]) -> bytes:
    """Encode a packet between nodes."""
    return dumps([VERSION, sender.cluster, sender.node, sender.incarnation, list(map(to_list, messages))])


def decode_peer_packet(frame: bytes) -> tuple[Sender, list[Any]]:
    """Return the sender and messages of a packet, with a `BadMessage` for each that cannot be read.

    Raises:
        Malformed: the frame is not a packet of this version.
    """
    _, cluster, node, incarnation, items = _parts(frame, 5)
    for number in (cluster, node, incarnation):
        if type(number) is not int or not 0 <= number <= INT_MAX:
            raise Malformed("the sender must be three whole numbers")
    return Sender(cluster, node, incarnation), _messages(items)


def split(messages: Sequence[Any], encode: Callable[[Sequence[Any]], bytes]) -> list[bytes]:
    """Encode messages in order, in as few packets as the limits allow."""
    if len(messages) <= limits.PACKET_MESSAGES_MAX:
        packet = encode(messages)
        if len(packet) <= limits.PACKET_BYTES_MAX or len(messages) == 1:
            return [packet]
    middle = len(messages) // 2
    return split(messages[:middle], encode) + split(messages[middle:], encode)


def payload(frames: Sequence[bytes]) -> bytes:
    """Return the frame with the packet: the last one of a multipart message.

    Raises:
        Malformed: there are more frames than lessor ever sends.
    """
    if len(frames) > limits.PACKET_FRAMES_MAX:
        raise Malformed(f"a packet must have at most {limits.PACKET_FRAMES_MAX} frames")
    return frames[-1]


def _parts(frame: bytes, count: int) -> list[Any]:
    if len(frame) > limits.PACKET_BYTES_MAX:
        raise Malformed(f"a packet must have at most {limits.PACKET_BYTES_MAX} bytes, got {len(frame)}")
    parts = loads(frame)
    if type(parts) is not list or not parts:
        raise Malformed("a packet must be a list that starts with its version")
    if parts[0] != VERSION or type(parts[0]) is not int:
        raise Malformed(f"this node speaks version {VERSION} of the protocol, and the packet has another")
    if len(parts) != count:
        raise Malformed(f"a packet must have {count} parts, got {len(parts)}")
    return parts


def _messages(items: Any) -> list[Any]:
    if type(items) is not list or len(items) > limits.PACKET_MESSAGES_MAX:
        raise Malformed(f"a packet must have a list of at most {limits.PACKET_MESSAGES_MAX} messages")
    try:
        return list(map(from_list, items))
    except Malformed:
        return list(map(_message, items))


def _message(item: Any) -> Any:
    try:
        return from_list(item)
    except Malformed as error:
        return BadMessage(item, str(error))
