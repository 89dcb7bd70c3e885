"""Messages between clients and gateways."""

import enum
from dataclasses import asdict, replace
from typing import Annotated

from .. import limits
from ..ballot import Ballot
from ..value import value
from . import versions
from .codec import MaxBytes, MaxItems, wire
from .commands import Operation
from .entries import Endpoint
from .results import ClaimStatus, Result


@wire(110)
@value
class Request:
    """An operation with the client's own number. A retry has the same number, so the operation takes effect once (P6).

    Only the client that is attached to a session can act for it: `number` shows its attachment (`ATTACH_STEP`), and
    `proof` that it knows the session's key.
    """

    session: int
    number: int
    acked_below: int
    operation: Operation
    proof: int = 0


@wire(129)
@value
class Announce:
    """From a client: it can read the messages of a release with this state version (see `versions`).

    Until a connection has sent this, everything sent over it has the form of the first release. There is no answer,
    except that a node of the first release sends `Rejected` with number 0.
    """

    version: int


@wire(111, added=1)
@value
class Answer:
    """The outcome of request `number`.

    `clock_ms` is the lease clock of its batch, by which the client counts its deadlines. `cluster` is the identity of
    the cluster that the clock belongs to. It is 0 if the cluster has none yet, or if the client has not sent
    `Announce`.
    """

    number: int
    clock_ms: int
    result: Result
    cluster: int = 0


@wire(112, added=2)
@value
class Redirect:
    """This node does not lead. `leader` does, at `endpoint` (0 and "": no leader is known).

    `indefinite`: the request was already passed on, and may still take effect. Number 0 belongs to no request: a client
    that waits for a push must ask again, since the leader has changed.

    `members` are the stored endpoints of all members, followed by those in this node's `--cluster` that differ. `epoch`
    counts how often the members have changed. Both are missing before the first change.
    """

    number: int
    leader: int
    endpoint: Endpoint
    indefinite: bool
    epoch: int = 0
    members: Annotated[tuple[Endpoint, ...], MaxItems(limits.NODES_MAX)] = ()


@wire(113)
@value
class Busy:
    """Too many requests are in flight. This one had no effect; try again later (P10)."""

    number: int


@wire(114)
@value
class Rejected:
    """The request itself is invalid and had no effect."""

    number: int
    reason: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)]


@wire(115, added=1)
@value
class Notice:
    """Pushed: a claim of this session has changed. Only a hint, since it can be lost with a connection.

    `cluster` is as in `Answer`.
    """

    session: int
    clock_ms: int
    status: ClaimStatus
    cluster: int = 0


@wire(116)
@value
class StatusRequest:
    """Ask any node, leader or not, for its status."""

    number: int


@wire(171)
@value
class TransferLeadership:
    """Ask the leader to let another node lead: `successor`, or the most advanced one if that is 0.

    The answer is a `StatusAnswer`. It says who led when the request came.
    """

    number: int
    successor: int


class Change(enum.IntEnum):
    """How the members change."""

    ADD = 0
    REMOVE = 1
    REPLACE = 2
    UPDATE = 3


@wire(174)
@value
class ChangeMember:
    """Ask the leader to add, remove or replace one member, or to update its address.

    `endpoint` is where clients reach a new node, "" for that of the one it replaces. `incarnation` is that of its data
    directory. `epoch` counts the changes that the asker knows, so a repeated request changes nothing twice. The answer
    is a `StatusAnswer`; the change has been made once its `epoch` is higher. Repeat the request to learn its
    `progress`, or its `refusal`.
    """

    number: int
    kind: int  # a `Change`
    node: int
    endpoint: Endpoint
    incarnation: int
    epoch: int


@wire(175)
@value
class InitCluster:
    """Ask the node with the lowest number to found a cluster with the members in its `--cluster`, which all wait empty.

    The response is a `StatusAnswer`; the cluster exists once it has an `identity`. Repeat the request until then.
    """

    number: int
    tokens_above: int


@wire(185)
@value
class FetchBackup:
    """Ask a node for a piece of its state after `slot`, from `offset` on.

    With `slot` 0: the first piece of a state that contains all that the node had applied at the first request over this
    connection. Making it takes a moment; repeat the request until it is answered.
    """

    number: int
    slot: int
    offset: int


@wire(186)
@value
class BackupChunk:
    """The answer: a piece of the state after `slot`, which has `total` bytes in the form of a snapshot."""

    number: int
    slot: int
    offset: int
    total: int
    data: Annotated[bytes, MaxBytes(limits.SNAPSHOT_CHUNK_BYTES)]


@wire(117)
@value
class Counter:
    """One counter of a node."""

    name: Annotated[str, MaxBytes(64)]
    value: int


@wire(169, added=2)
@value
class Member:
    """A member of the cluster, as a node is configured.

    `heard`: the node heard this member in the last seconds, or is it itself. `unreached`: the roles of the member to
    whose ports the node has no connection. `joined_as`: the incarnation of its data directory if it joined later.
    `incarnation`: the same for any member, if it is on record.
    """

    node: int
    endpoint: Endpoint
    heard: bool
    unreached: Annotated[tuple[int, ...], MaxItems(limits.PORTS_PER_NODE)] = ()
    joined_as: int = 0
    incarnation: int = 0


@wire(220)
@value
class Condition:
    """Something that is wrong with `node`, or with the whole cluster if that is 0. docs/conditions.md lists them.

    It has its own words and level, so that a client can show a condition of a later release.
    """

    name: Annotated[str, MaxBytes(64)]
    level: Annotated[str, MaxBytes(16)]  # "fault" or "warning"
    node: int
    cause: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)]
    remedy: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)]

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}"

    def as_json(self) -> dict[str, str | int | None]:
        """Return the JSON object that commands and the HTTP API show."""
        return asdict(self) | {"node": self.node or None}


@wire(118, added=10)
@value
class StatusAnswer:
    """The status of a node, as far as it knows. `namespaces` and `semaphores` count only those that were created.

    `state_version` is the version of the rules in force; `identity` is that of the cluster, 0 until it has one.
    """

    number: int
    node: int
    cluster: Annotated[str, MaxBytes(64)]
    version: Annotated[str, MaxBytes(64)]
    role: Annotated[str, MaxBytes(16)]
    ballot: Ballot
    leader: int
    leader_endpoint: Endpoint
    chosen_upto: int
    applied_upto: int
    clock_ms: int
    sessions: int
    held: int
    waiting: int
    revision: int
    counters: Annotated[tuple[Counter, ...], MaxItems(64)]
    namespaces: int = 0
    semaphores: int = 0
    pins: int = 0
    registers: int = 0
    lapsed: int = 0
    state_version: int = versions.FIRST
    identity: int = 0
    members: Annotated[tuple[Member, ...], MaxItems(limits.NODES_MAX)] = ()
    joined_as: int = 0  # the incarnation of its data directory, if the node was started to join a running cluster
    epoch: int = 0  # how often the members have changed
    refusal: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)] = ""  # why a change or `InitCluster` is refused
    incarnation: int = 0  # of its data directory
    last_token: int = 0
    progress: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)] = ""  # what a change or `InitCluster` waits for
    conditions: Annotated[tuple[Condition, ...], MaxItems(64)] = ()  # the gravest first

    def counter(self, name: str, missing: int = 0) -> int:
        """Return the value of a counter, or `missing` if the node does not report it."""
        return next((counter.value for counter in self.counters if counter.name == name), missing)

    def is_member(self, node: int, joined_as: int, incarnation: int = 0) -> bool:
        """Return whether a node with this directory is a member, as far as this one knows."""
        return any(
            (member.node, member.joined_as) == (node, joined_as)
            and (not incarnation or member.incarnation in (0, incarnation))
            for member in self.members
        )

    def includes(self, other: "StatusAnswer") -> bool:
        """Return whether the node that sent `other` is a member, as far as this one knows."""
        return self.is_member(other.node, other.joined_as, other.incarnation)

    def for_version(self, version: int) -> "StatusAnswer":
        """Return the status without the fields that a client of this state version cannot read."""
        if version >= versions.INCARNATIONS:
            return self
        members = tuple([replace(member, incarnation=0) for member in self.members])
        return replace(self, members=members, incarnation=0, last_token=0, progress="", conditions=())


@wire(119)
@value
class SessionStolen:
    """Pushed: another client has attached this session, as attachment number `attach`. Only a hint, as every push."""

    session: int
    attach: int
