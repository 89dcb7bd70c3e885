"""How many bytes the state takes, counted from its records. It must always fit into a snapshot (P10).

Each record counts for at least its bytes in a snapshot. So the total is the same on every node that applied the same
slots or received them as a snapshot (P1), and no snapshot is larger.
"""

from typing import Any, Final

from .. import limits
from ..wire.codec import encode
from ..wire.resources import Resource
from ..wire.results import ClaimStatus, Denied, Done, Failed, NotHeld, Released, Renewed, Result
from .records import (
    ClaimRecord,
    LapsedRecord,
    NamespaceRecord,
    PinRecord,
    RegisterRecord,
    SemaphoreRecord,
    SessionRecord,
)

ROW_BYTES: Final = 160
"""The numbers of a record and the CBOR headers of its fields: ten numbers of nine bytes, and some more."""

FRAME_BYTES: Final = 32
"""The numbers of one resource with its CBOR headers, or the headers of a kept answer."""

SEGMENT_BYTES: Final = 3
"""The CBOR header of a text."""

SHORT: Final = {ClaimStatus: 96, Denied: 48, Renewed: 48, Failed: 16, Released: 16, NotHeld: 16, Done: 16}
"""Bytes of the numbers in common answers; their texts are added. Other answers are encoded to measure them."""

_RELEASED_BYTES: Final = FRAME_BYTES + SHORT[Released]
_STATUS_BYTES: Final = FRAME_BYTES + SHORT[ClaimStatus] + SEGMENT_BYTES


class StateSize:
    """The size of the records of a state: in total, and by the name in whose quota they count."""

    __slots__ = ("of_owner", "total_bytes")

    def __init__(self) -> None:
        """Start without records."""
        self.total_bytes = 0
        self.of_owner: dict[str, int] = {}

    @property
    def full(self) -> bool:
        """Whether nothing more can be added, except what ends something or keeps it alive."""
        return self.total_bytes >= limits.STATE_BYTES_MAX

    def add(self, record: Any) -> None:
        """Count a new record."""
        taken = record_bytes(record)
        self.total_bytes += taken
        if record.owner:
            self.charge(record.owner, taken)

    def remove(self, record: Any) -> None:
        """Subtract a record that is deleted. It must be unchanged since it was added."""
        given = record_bytes(record)
        self.total_bytes -= given
        if record.owner:
            self.charge(record.owner, -given)

    def charge(self, owner: str, change: int) -> None:
        """Count bytes for a name, besides the total. Names with nothing are not kept."""
        left = self.of_owner.pop(owner, 0) + change
        if left:
            self.of_owner[owner] = left


def record_bytes(record: Any) -> int:
    """Return how many bytes a record takes at most, without the answers that a session keeps."""
    kind = type(record)
    if kind is ClaimRecord:
        text: str = record.namespace + record.holder + record.owner  # measured together: this runs for every claim
        size: int = ROW_BYTES + len(record.data) + SEGMENT_BYTES * (3 if record.owner else 2)
        for resource in record.resources:
            size += FRAME_BYTES + SEGMENT_BYTES * len(resource.path)
            text += "".join(resource.path)
        return size + (len(text) if text.isascii() else len(text.encode()))
    if kind is LapsedRecord:
        texts = _text(record.namespace) + _text(record.holder) + _text(record.why) + _added(record.cause)
        return ROW_BYTES + _all(record.resources) + texts + _added(record.owner)
    if kind is SessionRecord:
        return ROW_BYTES + _text(record.namespace) + _text(record.description) + _added(record.owner)
    if kind is SemaphoreRecord or kind is RegisterRecord:
        return ROW_BYTES + _text(record.namespace) + _texts(record.path) + len(record.data) + _added(record.owner)
    if kind is PinRecord:
        return (
            ROW_BYTES + _text(record.namespace) + _texts(record.path) + _texts(record.entities) + _added(record.owner)
        )
    assert kind is NamespaceRecord, f"{kind.__name__} is no record of the state"
    return ROW_BYTES + _text(record.name)


def reply_bytes(result: Result) -> int:
    """Return how many bytes a kept answer takes at most."""
    if type(result) is Released:
        return _RELEASED_BYTES
    if type(result) is ClaimStatus and not result.why and not result.cause:
        return _STATUS_BYTES
    short = SHORT.get(type(result))
    if short is None or (isinstance(result, Denied) and result.paths) or (isinstance(result, Failed) and result.facts):
        return FRAME_BYTES + len(encode(result))
    if isinstance(result, ClaimStatus):
        return FRAME_BYTES + short + _text(result.why) + _added(result.cause)
    if isinstance(result, Denied):
        return FRAME_BYTES + short + _text(result.holder) + _text(result.why)
    if isinstance(result, Failed):
        return FRAME_BYTES + short + _text(result.code) + _text(result.detail)
    return FRAME_BYTES + short


def _added(name: str) -> int:
    """Return the size of a text that the first release did not have. An empty one must count for nothing there."""
    return _text(name) if name else 0


def _all(resources: tuple[Resource, ...]) -> int:
    return sum(FRAME_BYTES + _texts(resource.path) for resource in resources)


def _texts(names: tuple[str, ...]) -> int:
    return sum(map(_text, names))


def _text(name: str) -> int:
    return SEGMENT_BYTES + (len(name) if name.isascii() else len(name.encode()))
