"""The header frame of a peer packet, which carries the sender's cluster ID, epoch and journal position.

The packet itself only identifies the cluster configuration that the sender was started with. That is all a new node
knows. A `PeerHello` travels in its own frame ahead of the header.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from ..core.errors import Malformed
from ..core.paxos.rollback import UNKNOWN_POSITION
from ..core.value import value
from ..core.wire.codec import INT_MAX, decode
from ..core.wire.messages import JournalPosition, PeerHello

_FIELDS: Final = Struct(">QQQ?HH")
"""The numbers of `Header`, and the size of its addresses, which follow, separated by spaces."""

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
    journal, addresses = header.journal, " ".join(header.addresses).encode()
    return (
        _FIELDS.pack(header.cluster, journal.boot, journal.commits, header.joined, header.epoch, len(addresses))
        + addresses
    )


def decode_header(frames: Sequence[bytes]) -> Header:
    """Decode the header of a message received on a ROUTER, or raise `Malformed`.

    Trailing bytes are ignored, so that later versions can add fields.
    """
    frame = frames[-2] if len(frames) > 2 else b""  # the first frame is the routing ID and the last is the packet
    if len(frame) < _FIELDS.size:
        raise Malformed("its header is incomplete; if its sender runs an old release of lessor, upgrade that node")
    cluster, boot_id, commits, joined, epoch, size = _FIELDS.unpack_from(frame)
    if cluster | boot_id | commits > INT_MAX:
        raise Malformed(f"packet header fields must be at most {INT_MAX}")
    addresses = _decode_addresses(frame[_FIELDS.size : _FIELDS.size + size]) if size else ()
    return Header(cluster, JournalPosition(boot_id, commits), joined, epoch, addresses)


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
