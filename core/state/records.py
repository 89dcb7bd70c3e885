"""The state machine's records, as stored in the lease tables and in snapshots.

Field names are column names and field order is the wire format, so neither may change. `owner` is always the name of
the access key whose quota the record is charged to, or "" if that key is unrestricted.

The lease clock is the cluster's replicated clock, which stops while there is no leader.
"""

from dataclasses import dataclass, field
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
    Digest,
    Fingerprint,
    Holder,
    Key,
    Namespace,
    NamespaceConfig,
    PoolResources,
    Reason,
    Resources,
    Windows,
)
from ..wire.entries import INITIAL_MEMBERS, Members
from ..wire.resources import COUNT, Name, Path
from ..wire.results import Result


@wire(130)
@value
class Sweep:
    """The job of ending all claims of a session, a semaphore or a namespace. See `backlog`.

    After a revocation, it ends the waiting claims that a key may no longer hold. Its namespace and path are then those
    of the key's rule, and `last_claim` falls as it proceeds.

    Attributes:
        cause: why they end. Empty for a session that its own client closed.
        last_claim: a deletion spares the claims that arrived after this one.
        lock_delay_ms: the lock delay at the time of a deletion, which may remove the namespace's config.
    """

    cause: Cause
    session: int = 0
    namespace: Namespace = ""
    path: Path = ()
    last_claim: int = 0
    lock_delay_ms: int = 0


@wire(120, added=7)
@dataclass(slots=True)
class StateHeader:
    """Cluster-wide state: the last applied slot, the lease clock and the ID counters.

    `base_ms` is the lease clock's value when the leader of `term` took over, and is the base for that leader's batch
    timestamps. Reported downtime moves both forward. `last_item` is the last number assigned to a semaphore, pin,
    register, namespace, tombstone or pool.

    `version` selects the rules in force (see `versions`). `cluster` is the random cluster ID, or 0 until one is
    assigned. `members` is the most recent membership.

    `sweeps` and `grant_from` are unfinished work (see `backlog`). Unless `grant_from` is 0, claims from that number on
    may be waiting although nothing blocks them.

    `start_revision` is the revision that a restore or a single server began with, or 0. Lower revisions belong to
    earlier clusters.

    `tokens_may_lag` means that higher tokens than `last_token` may have been issued, by the cluster that this one was
    restored from, or by this server before it was reverted to a snapshot. The next token clears it.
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
    members: Members = INITIAL_MEMBERS
    sweeps: Annotated[tuple[Sweep, ...], MaxItems(limits.SWEEPS_MAX)] = ()
    grant_from: int = 0
    start_revision: int = 0
    tokens_may_lag: bool = False

    @property
    def is_restored(self) -> bool:
        """Whether the cluster was restored from a backup. Nothing else makes session numbers jump."""
        return self.last_session >= limits.RESTORE_COUNTER_GAP

    @property
    def has_several_members(self) -> bool:
        """Whether there are known to be several. Only a missing founder leaves them unrecorded."""
        return len(self.members.voters) > 1 or (not self.members.voters and self.version >= versions.UNRECORDED_MEMBERS)


@wire(121)
@value
class CachedReply:
    """A result that is cached for retries until the client acknowledges it (P6 in docs/reference/guarantees.md)."""

    number: int
    result: Result


@wire(122, added=4)
@dataclass(slots=True)
class SessionRecord:
    """A client session, charged to the key that opened it.

    `replies` is only brought up to date when the record is read. `refused_below` is one more than the number of the
    last request that was refused because the reply cache was full; lower-numbered requests are no longer executed.
    `attach` is the sequence number of the latest `AttachSession`, or 0 if there has been none.

    `unresponsive_since_ms` is 0 unless there is evidence that the client has gone. Its waiters then keep their turns
    until `grace_ends_ms`, which is 0 before and afterwards. See `absences`.

    `verifier` is 0 unless the attached client has a session file, with which others can report its death.
    """

    session: int
    key: Key
    timeout_ms: int
    description: Description
    expires_at_ms: int
    acked_below: int
    refused_below: int
    replies: Annotated[tuple[CachedReply, ...], MaxItems(limits.REPLIES_PER_SESSION_MAX)]
    namespace: Namespace = DEFAULT_NAMESPACE
    attach: int = 0
    owner: KeyName = ""
    unresponsive_since_ms: int = 0
    grace_ends_ms: int = 0
    verifier: int = 0

    @property
    def is_absent(self) -> bool:
        return self.unresponsive_since_ms > 0 and not self.grace_ends_ms


@wire(123, added=13)
@dataclass(slots=True)
class ClaimRecord:
    """A request for a lease. Its fencing token is 0 while it is waiting, and nonzero once it has been granted.

    Attributes:
        session: 0 once the lease has outlived its session, or if the claim has an idempotency key.
        ends_at_ms: a deadline on the lease clock, or 0 for none. For a grant, the end of its TTL or maximum hold time;
            for a waiter, its timeout.
        chain: the ID of the client thread or task that made the claim, or 0 to opt out of deadlock detection.
        watermark: for an observer (a claim that waits for a path to become free without acquiring it), the last token
            issued before it arrived; otherwise 0.
        owner: the key that made the claim, even after another session adopts it.
        last_session: the session that the lease has outlived; otherwise 0, as it is if that ended before state
            version 5.
        last_attach: the attachment number of that session when it ended.
        unconfirmed: whether the grant ends with its session despite its TTL; see `Claim.confirm_above_ms`. With an
            idempotency key, it means that no request has collected the grant yet.
        mark_ms: the duration of the mark that it is to become, or 0.
        pool: the pool that it is waiting for, or 0. Its `resources` then only stand in for as many names as it wants.
        picked: whether the service chose its names, and so has to tell the client.
        hopeless: whether it has left its queue because its permit cannot fit before its timeout.
        orphaned: whether it became `detached` by outliving its session.
        unresponsive_since_ms: for such a lease, when its client was last known to be there, or 0 if it has come back.
            For a waiter with an idempotency key, since when it is passed over, or 0.
        windows_ms: if it waits for several permits, the duration of each. `mark_ms` is then the shortest.
        queues: for such a claim, a bit for each of its resources in whose queue it has a place. If it is hopeless,
            those are the queues that it would rejoin.
        verifier: that of the session that the lease has outlived, unless it was detached before; otherwise 0.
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
    last_session: int = 0
    last_attach: int = 0
    unconfirmed: bool = False
    mark_ms: int = 0
    pool: int = 0
    picked: bool = False
    hopeless: bool = False
    orphaned: bool = False
    unresponsive_since_ms: int = 0
    windows_ms: Windows = ()
    queues: int = 0
    verifier: int = 0

    @property
    def is_observer(self) -> bool:
        """Whether the claim only waits for its path to become free, without acquiring it."""
        return self.watermark != 0

    @property
    def wants_permit(self) -> bool:
        """Whether the claim waits in a rate limit's queue, rather than in those for leases."""
        return self.mark_ms > 0 and self.resources[0].mode == COUNT

    @property
    def is_uncollected(self) -> bool:
        """Whether the claim has an idempotency key, and no caller can know its token yet."""
        return self.unconfirmed and not self.session


@wire(182)
@dataclass(slots=True)
class KeyRecord:
    """An idempotency key. It has either a `claim`, or the `token` of its ended lease until `ends_at_ms`.

    `listeners` are the sessions in which a request is waiting for the claim. A retry that gets its token clears them.
    With a claim, `ends_at_ms` is how long its lease must last because a notice has not been acknowledged, or 0.
    """

    number: int
    namespace: Namespace
    key: Digest
    fingerprint: Digest
    claim: int
    listeners: Annotated[tuple[int, ...], MaxItems(limits.IDEMPOTENCY_LISTENERS_MAX)]
    token: int
    ends_at_ms: int
    owner: KeyName


@wire(214)
@dataclass(slots=True)
class PoolRecord:
    """The names that some waiting claims choose from, as in `ClaimAny`."""

    number: int
    namespace: Namespace
    resources: PoolResources
    owner: KeyName


@wire(211, added=2)
@dataclass(slots=True)
class MarkRecord:
    """A name, or `units` of it, that stays occupied until `ends_at_ms`. With 0 units, it is the whole name.

    `holder` and `claim` say who set it. `session` can still withdraw that claim, and is 0 if the mark was a lease, or
    is the counter of a quota. For `fingerprint` and `result`, see `mark_results`.
    """

    token: int
    namespace: Namespace
    path: Path
    units: int
    since_ms: int
    ends_at_ms: int
    holder: Holder
    data: Data
    claim: int
    session: int
    owner: KeyName
    fingerprint: Fingerprint = field(default=b"", repr=False)
    result: Data = field(default=b"", repr=False)

    @property
    def is_counter(self) -> bool:
        return self.units > 0 and not self.session


@wire(124, added=2)
@dataclass(slots=True)
class TombstoneRecord:
    """A lease that expired or was broken. It remains readable for a while, and may block its paths.

    `cause` and `why` correspond to `ClaimStatus.cause` and `ClaimStatus.reason`. State version 1 leaves `cause` empty
    and stores English text in `why`. The tombstone blocks its paths until `closed_until_ms`, which is 0 once it no
    longer does. The claim's owner is charged only while the tombstone is blocking.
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
    """A persistent semaphore, charged to the key that last wrote it."""

    number: int
    namespace: Namespace
    path: Path
    limit: int
    data: Data
    owner: KeyName = ""


@wire(126, added=1)
@dataclass(slots=True)
class PinRecord:
    """A path whose leases do not expire. `entities` lists who pinned it. Charged to the last key to add a pin."""

    number: int
    namespace: Namespace
    path: Path
    entities: Annotated[tuple[Name, ...], MaxItems(limits.PINS_PER_NAME_MAX)]
    owner: KeyName = ""


@wire(127, added=1)
@dataclass(slots=True)
class RegisterRecord:
    """A fenced register: data that a holder wrote under its token. Charged to the key that last wrote it."""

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
    """An explicitly created namespace."""

    number: int
    name: Namespace
    config: NamespaceConfig


RECORD_KINDS: Final[dict[str, type]] = {
    "sessions": SessionRecord,
    "claims": ClaimRecord,
    "lapses": TombstoneRecord,
    "semaphores": SemaphoreRecord,
    "pins": PinRecord,
    "registers": RegisterRecord,
    "namespaces": NamespaceRecord,
    "marks": MarkRecord,
    "pools": PoolRecord,
    "idempotency_keys": KeyRecord,
}
"""Every record type except the header, keyed by table name, in snapshot order."""


def count_snapshot_tables(version: int) -> int:
    """Return how many of `RECORD_KINDS` a snapshot has. Older releases would reject the later tables."""
    added_in = versions.MARKS, versions.POOL_WAITS, versions.IDEMPOTENCY_KEYS
    return len(RECORD_KINDS) - sum(version < since for since in added_in)
