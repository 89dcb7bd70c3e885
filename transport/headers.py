"""The header frame of a packet between nodes: what its sender knows of its cluster and of its own journal.

The packet itself says for which cluster its sender was configured. A new node knows no more than that, and releases
before 0.2 send no more. They read only the last frame of a message, so this one does not disturb them.
For the same reason a `Greeting` travels in one more frame, before the header.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from ..core.errors import Malformed
from ..core.paxos.rollback import UNKNOWN_MARK
from ..core.value import value
from ..core.wire.codec import INT_MAX, decode
from ..core.wire.messages import Greeting, JournalMark

_NUMBERS: Final = Struct(">QQQ")
_JOINED: Final = b"\1"
"""The byte after the numbers if the sender has joined. A header may end before it."""


@value
class Header:
    """The cluster's random identity (0: not known yet), and the position of the sender's journal.

    `joined`: the sender was started to join a running cluster, so it is a member only if the log names it.
    """

    cluster: int = 0
    journal: JournalMark = UNKNOWN_MARK
    joined: bool = False


def encode_header(header: Header) -> bytes:
    """Return the header as a frame."""
    numbers = _NUMBERS.pack(header.cluster, header.journal.life, header.journal.position)
    return numbers + (_JOINED if header.joined else b"\0")


def decode_header(frames: Sequence[bytes]) -> Header:
    """Return the header of a message that a ROUTER received, an empty one if it has none.

    Raises:
        Malformed: the frame is not a header. Later releases may add to its end.
    """
    if len(frames) < 3 or not frames[-2]:  # the first is the connection's identity, the last the packet
        return Header()
    if len(frames[-2]) < _NUMBERS.size:
        raise Malformed(f"the header of a packet must have at least {_NUMBERS.size} bytes, got {len(frames[-2])}")
    cluster, life, position = _NUMBERS.unpack_from(frames[-2])
    if cluster | life | position > INT_MAX:
        raise Malformed(f"the numbers in the header of a packet must be at most {INT_MAX}")
    return Header(cluster, JournalMark(life, position), frames[-2].startswith(_JOINED, _NUMBERS.size))


def decode_greeting(frames: Sequence[bytes]) -> Greeting | None:
    """Return the greeting of a message that a ROUTER received, if it has one.

    Raises:
        Malformed: the frame is not a greeting.
    """
    if len(frames) < 4 or not frames[-3]:
        return None
    greeting = decode(frames[-3])
    if not isinstance(greeting, Greeting):
        raise Malformed(f"the frame before the header must be a greeting, got {type(greeting).__name__}")
    return greeting
