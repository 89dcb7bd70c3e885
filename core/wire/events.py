"""Lease state events, as published on the event feed.

All nodes produce the same events with the same revisions.

The kinds of event, and the sets of kinds that other modules decide by, are all defined here.
"""

from collections.abc import Iterable, Iterator
from typing import Annotated, Final, Literal, get_args

from .. import limits
from ..errors import Malformed
from ..value import value
from .access import KeyName, PeerAddress
from .causes import Cause
from .codec import MaxBytes, MaxItems, dumps, from_list, loads, to_list, wire
from .commands import Holder, Namespace, Reason
from .resources import Path

EventKind = Literal[
    "session_opened",
    "session_closed",
    "session_expired",
    "queued",
    "granted",
    "renewed",
    "released",
    "expired",
    "broken",
    "unblocked",
    "cancelled",
    "timed_out",
    "amended",
    "adopted",
    "session_attached",
    "semaphore_created",
    "semaphore_updated",
    "semaphore_deleted",
    "pinned",
    "unpinned",
    "written",
    "erased",
    "registers_purged",
    "namespace_created",
    "namespace_altered",
    "namespace_dropped",
    "key_allowed",
    "key_revoked",
    "members_changed",
    "marked",
    "unmarked",
    "marks_cleared",
]
"""The kinds that this release emits. `Event.kind` is a plain string, because a newer node may send other kinds.

`registers_purged` follows the `erased` events for registers that an operator erased without a lease. `unblocked`
means that an operator ended a lock delay or a hold from a restore early. `marked` and `unmarked` begin and end a mark,
and `marks_cleared` follows the `unmarked` events for marks that an operator cleared."""

KINDS: Final[tuple[EventKind, ...]] = get_args(EventKind)

Ending = Literal["released", "expired", "broken", "cancelled", "timed_out"]
"""The kinds that end a claim, whether it is granted or still waiting."""

CLAIM_END_KINDS: Final[tuple[Ending, ...]] = get_args(Ending)

WAIT_END_KINDS: Final[tuple[Ending, ...]] = ("cancelled", "timed_out")
"""Kinds that end a claim that was never granted."""

LOSS_KINDS: Final[tuple[Ending, ...]] = ("expired", "broken")
"""Kinds that end a grant whose holder may still be running.

They leave a tombstone and start the lock delay, if any, so a change to this set needs a new state version."""

GRANT_END_KINDS: Final[tuple[Ending, ...]] = ("released", *LOSS_KINDS)
"""Kinds that end a grant."""

FREEING_KINDS: Final[tuple[EventKind, ...]] = (*GRANT_END_KINDS, "unblocked", "unmarked")
"""Kinds after which a name may be free. A lock delay that runs out frees a name too, but has no event."""

AUDITED: Final[tuple[EventKind, ...]] = (
    "broken",
    "unblocked",
    "semaphore_created",
    "semaphore_updated",
    "semaphore_deleted",
    "pinned",
    "unpinned",
    "registers_purged",
    "namespace_created",
    "namespace_altered",
    "namespace_dropped",
    "key_allowed",
    "key_revoked",
    "members_changed",
    "marks_cleared",
)
"""Kinds caused by operations that require the manage or operate right. Nodes log them with the key's name."""

OWNERS_CHANGED = ("granted", "released", "expired", "broken", "amended", "adopted")
"""Kinds that change who holds a path, or a holder's data."""

DATA_CHANGED = ("semaphore_created", "semaphore_updated", "written")
"""Kinds that change the data stored for a path."""

DELETED = ("semaphore_deleted", "erased", "namespace_dropped")
"""Kinds that delete the data stored for a path."""


def is_session_kind(kind: str) -> bool:
    """Return whether a kind is about a session. Unlike a set, the prefix also covers the kinds of a newer node."""
    return kind.startswith("session_")


@wire(90, added=4)
@value
class Event:
    """One change to the state. Revisions are consecutive, so a gap means that an event was missed.

    `others` lists the remaining paths of a multi-resource claim. `wall_ms` is the time of the change on the leader's
    wall clock, in milliseconds since the Unix epoch, or 0 if unknown. `cause` says why a claim ended (see `causes`), or
    is "session_ended" or "holder_died" for a session that its client did not close. `why` is the reason that a user
    gave. `who` is the key name of the client that requested the change. `address` is that client's network address,
    recorded only for operations that require the manage or operate right.
    """

    revision: int
    slot: int
    clock_ms: int
    kind: Annotated[str, MaxBytes(32)]
    namespace: Namespace
    path: Path
    claim: int
    token: int
    session: int
    holder: Holder
    expires_at_ms: int
    others: Annotated[tuple[Path, ...], MaxItems(limits.RESOURCES_PER_CLAIM_MAX)] = ()
    why: Reason = ""
    wall_ms: int = 0
    cause: Cause = ""
    who: KeyName = ""
    address: PeerAddress = ""

    def concerns(self, namespace: str, path: tuple[str, ...], *, below: bool) -> bool:
        """Return whether this event affects `path` or, with `below`, any path under it."""
        if namespace != self.namespace:
            return not namespace
        if not below:
            return path == self.path or path in self.others
        return any(other[: len(path)] == path for other in (self.path, *self.others))


@wire(217)
@value
class RenewalRun:
    """`count` consecutive `renewed` events that end at `revision`. Nodes store it; clients see only the events.

    `leases` is a CBOR list with the claim number, token, namespace, holder and paths of each lease. It stays encoded
    because most runs are never read, and the next renewal of the same leases shares it.
    """

    revision: int
    count: int
    slot: int
    clock_ms: int
    session: int
    expires_at_ms: int
    wall_ms: int
    who: KeyName
    leases: Annotated[bytes, MaxBytes(limits.STATE_BYTES_MAX)]

    def list_names(self) -> list[tuple[str, list[str]]]:
        """Return the namespace and path of everything that was renewed, without building the events."""
        return [(lease[2], path) for lease in loads(self.leases) for path in lease[4:]]

    def expand(self, after: int = 0) -> Iterator[Event]:
        """Yield the events whose revision is above `after`."""
        after = max(after, self.revision - self.count)
        leases = loads(self.leases)[self.count - (self.revision - after) :]
        for revision, (claim, token, namespace, holder, path, *others) in enumerate(leases, after + 1):
            yield Event(  # positional arguments are twice as fast as keywords
                revision,
                self.slot,
                self.clock_ms,
                "renewed",
                namespace,
                tuple(path),
                claim,
                token,
                self.session,
                holder,
                self.expires_at_ms,
                tuple(map(tuple, others)),
                "",
                self.wall_ms,
                "",
                self.who,
            )


EventOrRun = Event | RenewalRun


def count_events(item: EventOrRun) -> int:
    return item.count if isinstance(item, RenewalRun) else 1


def expand_runs(items: Iterable[EventOrRun]) -> Iterator[Event]:
    for item in items:
        if isinstance(item, RenewalRun):
            yield from item.expand()
        else:
            yield item


def encode_events(items: Iterable[EventOrRun]) -> bytes:
    """Encode a batch of events for the disk."""
    return dumps(list(map(to_list, items)))


def decode_events(data: bytes) -> list[EventOrRun] | None:
    """Reverse `encode_events`, or return None if the data is anything else."""
    try:
        items = list(map(from_list, loads(data)))
    except Malformed, TypeError:
        return None
    return items if all(map(is_readable, items)) else None


def is_readable(item: object) -> bool:
    """Return whether a value from a disk or a peer is an event, or a run that expands to valid events (P11)."""
    if not isinstance(item, RenewalRun):
        return isinstance(item, Event)
    try:
        return 0 < item.count == len([from_list(to_list(event)) for event in item.expand()])
    except Malformed, TypeError, ValueError, KeyError:
        return False
