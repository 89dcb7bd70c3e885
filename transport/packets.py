"""Packet encoding. A packet is one CBOR frame holding a version, a list of messages and, between nodes, the sender.

Decoding raises `Malformed` if the frame is not a valid packet of this version. An individual message that fails to
decode is replaced by a `BadMessage`.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from ..core import limits
from ..core.errors import Malformed
from ..core.value import value
from ..core.wire.codec import INT_MAX, dumps, from_list, loads, to_list

VERSION: Final = 1
"""The protocol version. Packets of any other version are rejected outright."""


@value
class Sender:
    """The sender of a peer packet: its cluster, its node ID and its data directory's incarnation."""

    cluster: int
    node: int
    incarnation: int


@value
class BadMessage:
    """A placeholder for a message that failed to decode. The rest of its packet is unaffected."""

    raw: Any
    error: str


def encode_packet(messages: Iterable[Any]) -> bytes:
    """Encode a client, gateway or feed packet."""
    return dumps([VERSION, list(map(to_list, messages))])


def decode_packet(frame: bytes) -> list[Any]:
    return _decode_messages(_decode_envelope(frame, 2)[1])


def encode_peer_packet(sender: Sender, messages: Iterable[Any]) -> bytes:
    """Encode a packet for another node."""
    return dumps([VERSION, sender.cluster, sender.node, sender.incarnation, list(map(to_list, messages))])


def decode_peer_packet(frame: bytes) -> tuple[Sender, list[Any]]:
    _, cluster, node, incarnation, items = _decode_envelope(frame, 5)
    for field in (cluster, node, incarnation):
        if type(field) is not int or not 0 <= field <= INT_MAX:
            raise Malformed("the sender must be three non-negative integers")
    return Sender(cluster, node, incarnation), _decode_messages(items)


def split_into_packets(messages: Sequence[Any], encode: Callable[[Sequence[Any]], bytes]) -> list[bytes]:
    """Encode messages in order, splitting them across packets as the size limits require."""
    if len(messages) <= limits.PACKET_MESSAGES_MAX:
        packet = encode(messages)
        if len(packet) <= limits.PACKET_BYTES_MAX or len(messages) == 1:
            return [packet]
    middle = len(messages) // 2
    return split_into_packets(messages[:middle], encode) + split_into_packets(messages[middle:], encode)


def extract_packet(frames: Sequence[bytes]) -> bytes:
    """Return the packet, which is the last frame of a multipart message."""
    if len(frames) > limits.PACKET_FRAMES_MAX:
        raise Malformed(f"a packet must have at most {limits.PACKET_FRAMES_MAX} frames")
    return frames[-1]


def _decode_envelope(frame: bytes, length: int) -> list[Any]:
    if len(frame) > limits.PACKET_BYTES_MAX:
        raise Malformed(f"a packet must be at most {limits.PACKET_BYTES_MAX} bytes, got {len(frame)}")
    parts = loads(frame)
    if type(parts) is not list or not parts:
        raise Malformed("a packet must be a list that starts with its version")
    if parts[0] != VERSION or type(parts[0]) is not int:
        raise Malformed(f"this node speaks version {VERSION} of the protocol, but the packet uses another")
    if len(parts) != length:
        raise Malformed(f"a packet must have {length} parts, got {len(parts)}")
    return parts


def _decode_messages(items: Any) -> list[Any]:
    if type(items) is not list or len(items) > limits.PACKET_MESSAGES_MAX:
        raise Malformed(f"a packet must contain a list of at most {limits.PACKET_MESSAGES_MAX} messages")
    try:
        return list(map(from_list, items))
    except Malformed:
        return list(map(_decode_message, items))


def _decode_message(item: Any) -> Any:
    try:
        return from_list(item)
    except Malformed as error:
        return BadMessage(item, str(error))
