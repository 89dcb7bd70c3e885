"""The records of the lease state, as they are stored in the lease tables and in snapshots."""

from dataclasses import dataclass
from typing import Annotated, Final

from .. import limits
from ..ballot import NO_BALLOT, Ballot
from ..value import value
from ..wire import versions
from ..wire.access import KeyName
from ..wire.causes import Cause
from ..wire.codec import MaxItems, wire
from ..wire.commands import (
    DEFAULT_NAMESPACE,
    Data,
    Description,
    Holder,
    Key,
    Namespace,
    NamespaceConfig,
    Reason,
    Resources,
)
from ..wire.entries import NO_CHANGE, Members
from ..wire.resources import Name, Path
from ..wire.results import Result


@wire(120, added=3)
@dataclass(slots=True)
class StateHeader:
    """What belongs to no record: the last applied slot, the lease clock, and the last numbers given.

    `base_ms` is the lease clock when the leader of `term` took over: the time stamps of its batches count from there.
    Items are semaphores, pins, registers, created namespaces and lapsed leases.

    `version` says which rules are in force (see `versions`). `cluster` is the cluster's random identity, 0 until it has
    one. `members` are those of the last change.
    """

    applied_upto: int = 0
    clock_ms: int = 0
    base_ms: int = 0
    term: Ballot = NO_BALLOT
    last_token: int = 0
    last_claim: int = 0
    last_session: int = 0
    revision: int = 0
    last_item: int = 0
    version: int = versions.FIRST
    cluster: int = 0
    members: Members = NO_CHANGE


@wire(121)
@value
class KeptReply:
    """An answer that is kept for retries until the client acknowledges it (P6)."""

    number: int
    result: Result


@wire(122, added=1)
@dataclass(slots=True)
class SessionRecord:
    """A client's session. `replies` is updated only when the record is read.

    Requests below `refused_below` were refused because too many answers were kept, or are older than one that was.
    `owner` is the name in whose quota it counts, "" if no rule limits the key that opened it.
    """

    session: int
    key: Key
    timeout_ms: int
    description: Description
    expires_at_ms: int
    acked_below: int
    refused_below: int
    replies: Annotated[tuple[KeptReply, ...], MaxItems(limits.REPLIES_PER_SESSION_MAX)]
    namespace: Namespace = DEFAULT_NAMESPACE
    attach: int = 0
    owner: KeyName = ""


@wire(123, added=1)
@dataclass(slots=True)
class ClaimRecord:
    """A claim. It waits while its token is 0, and is granted afterwards.

    `session` is 0 once only its ttl and its token keep it. `ends_at_ms`, on the lease clock: for a granted claim, the
    end of its ttl or maximum hold (0: it has neither); for a waiting claim, when its wait times out (0: never). A claim
    that observes keeps the last token given when it arrived in `watermark`. `owner` is as for a session, and stays when
    another session takes the claim over.
    """

    claim: int
    namespace: Namespace
    resources: Resources
    holder: Holder
    data: Data
    session: int
    detached: bool
    ttl_ms: int
    since_ms: int
    token: int
    ends_at_ms: int
    max_hold_ms: int = 0
    hold_until_ms: int = 0
    chain: int = 0
    watermark: int = 0
    owner: KeyName = ""


@wire(124, added=2)
@dataclass(slots=True)
class LapsedRecord:
    """A lease that expired or was broken. It can be read for a while, and may keep its name closed.

    `cause` and `why` are as in `ClaimStatus`. Without a cause, `why` is a text of the first release. `owner` is that of
    the claim while the name is closed, and empty afterwards.
    """

    number: int
    claim: int
    namespace: Namespace
    resources: Resources
    holder: Holder
    token: int
    since_ms: int
    ended_at_ms: int
    closed_until_ms: int
    why: Reason
    cause: Cause = ""
    owner: KeyName = ""


@wire(125, added=1)
@dataclass(slots=True)
class SemaphoreRecord:
    """A semaphore that was created and not yet deleted. `owner` is as for a register."""

    number: int
    namespace: Namespace
    path: Path
    limit: int
    data: Data
    owner: KeyName = ""


@wire(126, added=1)
@dataclass(slots=True)
class PinRecord:
    """A path whose leases do not expire, and the entities that pin it. `owner` is as for a register."""

    number: int
    namespace: Namespace
    path: Path
    entities: Annotated[tuple[Name, ...], MaxItems(limits.PINS_PER_NAME_MAX)]
    owner: KeyName = ""


@wire(127, added=1)
@dataclass(slots=True)
class RegisterRecord:
    """A fenced register: data that a holder wrote under its token.

    `owner` is the name in whose byte quota it counts: that of the key that last wrote it, "" if no rule limits that.
    """

    number: int
    namespace: Namespace
    path: Path
    version: int
    token: int
    data: Data
    owner: KeyName = ""


@wire(128)
@dataclass(slots=True)
class NamespaceRecord:
    """A namespace that was created."""

    number: int
    name: Namespace
    config: NamespaceConfig


RECORD_KINDS: Final[dict[str, type]] = {
    "sessions": SessionRecord,
    "claims": ClaimRecord,
    "lapses": LapsedRecord,
    "semaphores": SemaphoreRecord,
    "pins": PinRecord,
    "registers": RegisterRecord,
    "namespaces": NamespaceRecord,
}
"""Every kind of record except the header, by the name of its table, in the order of a snapshot."""
