"""Size accounting, which ensures that the state always fits in a snapshot (P10 in docs/reference/guarantees.md).

Each record is charged at least its encoded size, so the total is an upper bound on the snapshot. The total depends only
on the records, so it is the same whether a node applied the log or installed a snapshot (P1). Because it decides when
commands are refused, any change to these formulas requires a new state version.

The records include claims (requests for leases), tombstones (leases that expired or were broken), registers (values
stored at paths) and pins (which keep leases from expiring).
"""

from dataclasses import dataclass, field
from typing import Any, Final

from ... import limits
from ...wire.codec import encode
from ...wire.results import ClaimStatus, Denied, Done, Failed, KeyedClaim, NotHeld, Released, Renewed, Result
from ..records import (
    ClaimRecord,
    KeyRecord,
    MarkRecord,
    NamespaceRecord,
    PinRecord,
    PoolRecord,
    RegisterRecord,
    SemaphoreRecord,
    SessionRecord,
    TombstoneRecord,
)

ROW_BYTES: Final = 160
"""Fixed cost of a record: ten nine-byte integers, plus room for the CBOR headers of its other fields."""

FRAME_BYTES: Final = 32
"""Fixed cost of a resource (integers and CBOR headers) or of a cached reply (headers)."""

STRING_HEADER_BYTES: Final = 3

_FIXED_BYTES: Final = {ClaimStatus: 96, Denied: 48, Renewed: 48, Failed: 16, Released: 16, NotHeld: 16, Done: 16}
"""Size of common results, excluding their strings. Other results are measured by encoding them."""

_RELEASED_BYTES: Final = FRAME_BYTES + _FIXED_BYTES[Released]
_STATUS_BYTES: Final = FRAME_BYTES + _FIXED_BYTES[ClaimStatus] + STRING_HEADER_BYTES


@dataclass(slots=True)
class StateSize:
    """The combined size of the records, overall and per quota owner."""

    total_bytes: int = 0
    bytes_by_owner: dict[str, int] = field(default_factory=dict)

    @property
    def is_full(self) -> bool:
        """Whether the state has reached its size limit, apart from any reserve. Releases are still accepted."""
        return self.total_bytes >= limits.STATE_BYTES_MAX

    def add(self, record: Any) -> None:
        size = record_bytes(record)
        self.total_bytes += size
        if record.owner:
            self.charge(record.owner, size)

    def remove(self, record: Any) -> int:
        """Subtract a record, and return its size. Its size and owner must not have changed since it was added."""
        size = record_bytes(record)
        self.total_bytes -= size
        if record.owner:
            self.charge(record.owner, -size)
        return size

    def charge(self, owner: str, delta: int) -> None:
        """Adjust an owner's usage, but not the total. The entry is removed when it reaches zero."""
        usage = self.bytes_by_owner.pop(owner, 0) + delta
        if usage:
            self.bytes_by_owner[owner] = usage


def record_bytes(record: Any) -> int:
    """Return an upper bound on a record's encoded size, excluding a session's cached replies."""
    kind = type(record)
    if kind is ClaimRecord:  # hot path: concatenate the strings and measure them once
        text: str = record.namespace + record.holder + record.owner
        size: int = ROW_BYTES + len(record.data) + STRING_HEADER_BYTES * (3 if record.owner else 2)
        if record.windows_ms:  # it reserves the room of all its permits
            text, size = text * len(record.windows_ms), size * len(record.windows_ms)
        for resource in record.resources:
            size += FRAME_BYTES + STRING_HEADER_BYTES * len(resource.path)
            text += "".join(resource.path)
        return size + (len(text) if text.isascii() else len(text.encode()))
    if kind is MarkRecord:  # apart from a result, less than the claim that it replaces, so no quota can refuse it (P15)
        text = "".join((record.namespace, record.holder, record.owner, *record.path))
        size = ROW_BYTES + len(record.data) + STRING_HEADER_BYTES * len(record.path)
        size += len(record.fingerprint) + len(record.result)
        return size + (len(text) if text.isascii() else len(text.encode()))
    if kind is NamespaceRecord:
        return ROW_BYTES + _str_bytes(record.name)
    size = ROW_BYTES + _str_bytes(record.namespace) + _optional_str_bytes(record.owner)
    if kind is TombstoneRecord:
        size += sum(FRAME_BYTES + path_bytes(resource.path) for resource in record.resources)
        return size + _str_bytes(record.holder) + _str_bytes(record.why) + _optional_str_bytes(record.cause)
    if kind is PoolRecord:
        return size + sum(FRAME_BYTES + path_bytes(resource.path) for resource in record.resources)
    if kind is KeyRecord:
        return size + len(record.key) + len(record.fingerprint)
    if kind is SessionRecord:
        return size + _str_bytes(record.description)
    if kind is SemaphoreRecord or kind is RegisterRecord:
        return size + path_bytes(record.path) + len(record.data)
    assert kind is PinRecord, f"{kind.__name__} is not a state record"
    return size + path_bytes(record.path) + path_bytes(record.entities)


def reply_bytes(result: Result) -> int:
    """Return an upper bound on a cached reply's encoded size."""
    if type(result) is Released:
        return _RELEASED_BYTES
    if type(result) is ClaimStatus and not result.reason and not result.cause:
        if result.paths:
            return _STATUS_BYTES + sum(FRAME_BYTES + path_bytes(path) for path in result.paths)
        return _STATUS_BYTES
    if type(result) is KeyedClaim:
        return reply_bytes(result.status) + FRAME_BYTES + _str_bytes(result.holder)
    fixed = _FIXED_BYTES.get(type(result))
    if (
        fixed is None
        or (isinstance(result, ClaimStatus) and result.permits)
        or (isinstance(result, Denied) and result.paths)
        or (isinstance(result, Failed) and result.details)
    ):
        return FRAME_BYTES + len(encode(result))
    if isinstance(result, ClaimStatus):
        return FRAME_BYTES + fixed + _str_bytes(result.reason) + _optional_str_bytes(result.cause)
    if isinstance(result, Denied):
        return FRAME_BYTES + fixed + _str_bytes(result.holder) + _str_bytes(result.reason)
    if isinstance(result, Failed):
        return FRAME_BYTES + fixed + _str_bytes(result.code) + _str_bytes(result.message)
    return FRAME_BYTES + fixed


def _optional_str_bytes(text: str) -> int:
    """Measure a field added after state version 1. If empty, it must count as 0, so that old logs replay the same."""
    return _str_bytes(text) if text else 0


def path_bytes(texts: tuple[str, ...]) -> int:
    return STRING_HEADER_BYTES * len(texts) + len("".join(texts).encode())


def _str_bytes(text: str) -> int:
    return STRING_HEADER_BYTES + (len(text) if text.isascii() else len(text.encode()))
