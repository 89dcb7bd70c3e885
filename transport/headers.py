"""The header frame of a peer packet, which carries the sender's cluster ID, epoch and journal position.

The packet itself only identifies the cluster configuration that the sender was started with. That is all a new node
knows, and all that version 0.1.0 sends. That version reads only the last frame of a message, so a separate header
frame is backward compatible. For the same reason, a `PeerHello` travels in its own frame ahead of the header.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from ..core.errors import Malformed
from ..core.paxos.rollback import UNKNOWN_POSITION
from ..core.value import value
from ..core.wire.codec import INT_MAX, decode
from ..core.wire.messages import JournalPosition, PeerHello

_FIELDS: Final = Struct(">QQQ")
_JOINED: Final = b"\1"
"""The flag byte that follows the fixed fields. It is optional on the wire."""

_EPOCH_FIELDS: Final = Struct(">HH")
"""The epoch and the size of the addresses, which follow it, separated by spaces. Older releases send none of these."""

_EPOCH_OFFSET: Final = _FIELDS.size + len(_JOINED)
_ADDRESSES_OFFSET: Final = _EPOCH_OFFSET + _EPOCH_FIELDS.size
_ADDRESSES_MAX: Final = 2


@value
class Header:
    cluster: int = 0
    """The cluster's random ID, or 0 if the sender does not know it yet."""
    journal: JournalPosition = UNKNOWN_POSITION
    joined: bool = False
    """Whether the sender was started to join a running cluster. If so, it is a member only if the log says so."""
    epoch: int = 0
    """The sender's membership epoch."""
    addresses: tuple[str, ...] = ()
    """Where the sender can be reached. Only a hello includes them."""


def encode_header(header: Header) -> bytes:
    fields = _FIELDS.pack(header.cluster, header.journal.boot, header.journal.commits)
    addresses = " ".join(header.addresses).encode()
    return fields + (_JOINED if header.joined else b"\0") + _EPOCH_FIELDS.pack(header.epoch, len(addresses)) + addresses


def decode_header(frames: Sequence[bytes]) -> Header:
    """Decode the header of a message received on a ROUTER, or return an empty header if there is none.

    Trailing bytes are ignored, so that later versions can add fields. An invalid header raises `Malformed`.
    """
    if len(frames) < 3 or not frames[-2]:  # the first frame is the routing ID and the last is the packet
        return Header()
    if len(frames[-2]) < _FIELDS.size:
        raise Malformed(f"a packet header must be at least {_FIELDS.size} bytes, got {len(frames[-2])}")
    cluster, boot_id, commits = _FIELDS.unpack_from(frames[-2])
    if cluster | boot_id | commits > INT_MAX:
        raise Malformed(f"packet header fields must be at most {INT_MAX}")
    frame = frames[-2]
    epoch, size = _EPOCH_FIELDS.unpack_from(frame, _EPOCH_OFFSET) if len(frame) >= _ADDRESSES_OFFSET else (0, 0)
    addresses = _decode_addresses(frame[_ADDRESSES_OFFSET : _ADDRESSES_OFFSET + size]) if size else ()
    return Header(cluster, JournalPosition(boot_id, commits), frame.startswith(_JOINED, _FIELDS.size), epoch, addresses)


def _decode_addresses(data: bytes) -> tuple[str, ...]:
    """Return the addresses unchecked. `PeerPolicy` never uses an invalid one."""
    return tuple(data.decode(errors="replace").split()[:_ADDRESSES_MAX])


def decode_hello(frames: Sequence[bytes]) -> PeerHello | None:
    """Decode the hello frame of a message received on a ROUTER, if any. Raise `Malformed` if it is invalid."""
    if len(frames) < 4 or not frames[-3]:
        return None
    hello = decode(frames[-3])
    if not isinstance(hello, PeerHello):
        raise Malformed(f"the frame before the header must be a hello, got {type(hello).__name__}")
    return hello
