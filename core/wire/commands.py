"""The commands that clients can put into the log."""

from typing import Annotated, Final

from .. import limits
from ..value import value
from . import versions
from .access import ACCESS_COMMANDS, AS_BEFORE, Allow, KeyName, ListKeys, PeerAddress, Revoke
from .codec import INT_MAX, MaxBytes, MaxItems, wire
from .entries import Voter
from .resources import ALL_FREE, Name, Path, Resource

Namespace = Annotated[str, MaxBytes(limits.NAMESPACE_BYTES_MAX)]
Holder = Annotated[str, MaxBytes(limits.HOLDER_BYTES_MAX)]
Data = Annotated[bytes, MaxBytes(limits.DATA_BYTES_MAX)]
Key = Annotated[bytes, MaxBytes(limits.SESSION_KEY_BYTES)]
Description = Annotated[str, MaxBytes(limits.DESCRIPTION_BYTES_MAX)]
Reason = Annotated[str, MaxBytes(limits.DESCRIPTION_BYTES_MAX)]
Resources = Annotated[tuple[Resource, ...], MaxItems(limits.RESOURCES_PER_CLAIM_MAX)]

FOREVER: Final = INT_MAX
"""As `wait_ms`: wait without a limit."""
KEEP: Final = INT_MAX - 1
"""As the value of a field: leave it unchanged."""
ANY_VERSION: Final = INT_MAX
"""Write a register whatever its version is."""
DEFAULT_NAMESPACE: Final = "default"

ATTACH_STEP: Final = 2**40
"""The requests of a session that was attached n times are numbered from n times this on, so the numbers show which
client sent them."""
PING_NUMBERS: Final = 4
"""Numbers for each ping in a `KeepAlive`."""


def proof_of(key: bytes) -> int:
    """Return what proves that a request comes from the attached client.

    It is as much of the session's key as fits into a number. The numbers of sessions and requests are public and can be
    guessed; these 63 bits cannot.
    """
    return int.from_bytes(key[:8], "big") >> 1


# --- sessions --------------------------------------------------------------------------------------------------------


@wire(40)
@value
class OpenSession:
    """Open a session for the client that drew `key`. A repetition returns the same session."""

    key: Key
    timeout_ms: int
    description: Description
    namespace: Namespace = DEFAULT_NAMESPACE


@wire(51)
@value
class AttachSession:
    """Take the session over, as attachment number `attach`, with the key that it was opened with (YDB).

    The client that had it before learns that it was stolen, since its requests have lower numbers. A repetition gets
    the same answer. `new_key` replaces the session's key (empty: it stays): if two clients use one ticket, the second
    is refused instead of being taken for a repetition of the first.
    """

    session: int
    key: Key
    attach: int
    timeout_ms: int
    description: Description
    new_key: Key = b""


@wire(41)
@value
class CloseSession:
    """End the session. Its grants are released and its waiting claims withdrawn, at once."""


@wire(167)
@value
class EndSession:
    """End the session of this number, as an operator. No effect if it has ended; no number is used twice."""

    session: int


@wire(42)
@value
class Ping:
    """Keep the session alive. The answer has the state of these claims, since a push may have been lost."""

    claims: Annotated[tuple[int, ...], MaxItems(limits.CLAIMS_PER_PING_MAX)]


@wire(52)
@value
class KeepAlive:
    """Many pings as one command, made by the gateway.

    Each has four numbers: session, number, `acked_below` and proof.
    """

    pings: Annotated[tuple[int, ...], MaxItems(PING_NUMBERS * limits.PINGS_MERGED_MAX)]


# --- claims ----------------------------------------------------------------------------------------------------------


@wire(44)
@value
class Claim:
    """Request all these resources at once: granted when no conflicting claim comes before it in any queue.

    `ttl_ms` 0: the lease lives as long as its session. `wait_ms` 0: do not wait. `detached`: not owned by the session.
    `max_hold_ms` 0: no maximum. `chain`: which flow of control (thread or task) of the session asks and blocks until
    the grant; 0: none, so the claim takes part in no deadlock.
    """

    namespace: Namespace
    resources: Resources
    holder: Holder
    data: Data
    ttl_ms: int
    wait_ms: int
    detached: bool
    max_hold_ms: int = 0
    chain: int = 0


@wire(45)
@value
class Cancel:
    """Withdraw a claim, whether it still waits or was granted in the meantime."""

    claim: int


@wire(53)
@value
class Amend:
    """Reduce a claim in place: fewer units, or read instead of write.

    It can also change its data and how long it waits. `count` KEEP: unchanged. `wait_ms` starts a waiting claim's time
    anew (KEEP: unchanged, 0: now or never).
    """

    claim: int
    count: int = KEEP
    to_read: bool = False
    wait_ms: int = KEEP
    new_data: bool = False
    data: Data = b""


@wire(46)
@value
class Renew:
    """Let the grant of `token` last at least `ttl_ms` from now (0: its own ttl). Never shortens it."""

    token: int
    ttl_ms: int


@wire(47)
@value
class Release:
    """Release the grant of `token` and no other, even if another claim holds the name by now (P6)."""

    token: int


@wire(54)
@value
class Break:
    """As an operator, end the grant of `token`. Its holder is told the reason."""

    token: int
    reason: Reason


@wire(55)
@value
class Adopt:
    """Move the grant of `token` to this session. Its former session is told."""

    token: int


# --- semaphores and pins ---------------------------------------------------------------------------------------------


@wire(56)
@value
class CreateSemaphore:
    """Create a semaphore of `limit` units, which stays until it is deleted."""

    namespace: Namespace
    path: Path
    limit: int
    data: Data


@wire(57)
@value
class UpdateSemaphore:
    """Replace the data of a semaphore."""

    namespace: Namespace
    path: Path
    data: Data


@wire(170)
@value
class ResizeSemaphore:
    """Change the number of units of a created semaphore. Whoever holds units keeps them."""

    namespace: Namespace
    path: Path
    limit: int


@wire(58)
@value
class DeleteSemaphore:
    """Delete a semaphore. With `force` also while it is held or waited for: holders and waiters are told."""

    namespace: Namespace
    path: Path
    force: bool


@wire(59)
@value
class Pin:
    """Let no lease on this path expire while `entity` pins it, whoever holds it, now or later (Juju)."""

    namespace: Namespace
    path: Path
    entity: Name


@wire(150)
@value
class Unpin:
    """Remove the pin of `entity`. A lease past its deadline ends at once."""

    namespace: Namespace
    path: Path
    entity: Name


# --- namespaces ------------------------------------------------------------------------------------------------------


@wire(151)
@value
class NamespaceConfig:
    """The rules for claims in a namespace. 0: no such rule; KEEP, in a change: unchanged."""

    default_ttl_ms: int = 0
    ttl_max_ms: int = 0
    session_grace_ms: int = 0
    lock_delay_ms: int = 0
    claims_max: int = 0


@wire(152)
@value
class CreateNamespace:
    """Create a namespace with its own config."""

    name: Namespace
    config: NamespaceConfig


@wire(153)
@value
class AlterNamespace:
    """Change the config of a namespace."""

    name: Namespace
    config: NamespaceConfig


@wire(154)
@value
class DropNamespace:
    """Remove a namespace, created or only used; with `force` also everything in it."""

    name: Namespace
    force: bool


# --- registers and transactions --------------------------------------------------------------------------------------


@wire(155)
@value
class PutRegister:
    """Write the register of a path if the grant of `token` covers it and it has this version (0: it does not exist)."""

    namespace: Namespace
    path: Path
    token: int
    version: int
    data: Data


@wire(156)
@value
class EraseRegister:
    """Remove the register of a path, under the conditions of `PutRegister`."""

    namespace: Namespace
    path: Path
    token: int
    version: int


@wire(200)
@value
class PurgeRegisters:
    """As an operator, erase the register of a path without a lease, with `below` also all under it.

    `version` is as in `PutRegister`, for a single register. One command examines only so many registers, by number,
    after number `after`; its answer says where to continue.
    """

    namespace: Namespace
    path: Path
    below: bool
    version: int = ANY_VERSION
    after: int = 0


@wire(157)
@value
class HeldBy:
    """Check that this holder holds the path (Juju's trapdoor: *only if X still holds Y*)."""

    namespace: Namespace
    path: Path
    holder: Holder


@wire(158)
@value
class TokenHeld:
    """Check that the grant of this token is still held."""

    token: int


@wire(159)
@value
class Unheld:
    """Check that nothing is held on the path, under it or above it."""

    namespace: Namespace
    path: Path


@wire(160)
@value
class RegisterIs:
    """Check that the register has this version (0: it does not exist)."""

    namespace: Namespace
    path: Path
    version: int


Check = HeldBy | TokenHeld | Unheld | RegisterIs
Step = PutRegister | EraseRegister | Release | Renew | Pin | Unpin | UpdateSemaphore


@wire(161)
@value
class Transact:
    """Run the steps if every check passes and every step is possible; otherwise do nothing.

    All are checked before the first step runs, so no two steps may change the same thing (as in etcd).
    """

    checks: Annotated[tuple[Check, ...], MaxItems(limits.TRANSACTION_ITEMS_MAX)]
    steps: Annotated[tuple[Step, ...], MaxItems(limits.TRANSACTION_ITEMS_MAX)]


# --- queries ---------------------------------------------------------------------------------------------------------


@wire(48)
@value
class Describe:
    """Return who holds the resource or overlaps it, who waits, and everything else known of it."""

    namespace: Namespace
    path: Path


@wire(49)
@value
class ListClaims:
    """Return a page of the claims of a namespace ("": all), by number, after claim `after`."""

    namespace: Namespace
    after: int
    limit: int


@wire(162)
@value
class Validate:
    """Return whether the grant of `token` is held (Chubby's CheckSequencer)."""

    token: int


@wire(163)
@value
class GetRegister:
    """Return the contents of the register of a path."""

    namespace: Namespace
    path: Path


@wire(164)
@value
class DescribeNamespace:
    """Return the config of a namespace, and how much is in it."""

    name: Namespace


@wire(165)
@value
class ListRecords:
    """Return a page of the records of one kind (`results.LISTED`) in a namespace ("": all), after number `after`."""

    kind: Annotated[str, MaxBytes(32)]
    namespace: Namespace
    after: int
    limit: int


@wire(166)
@value
class ReadEvents:
    """Return a page of the events after revision `after` for a path, or with `below` also for paths under it.

    With "" as namespace: all events.
    """

    namespace: Namespace
    path: Path
    below: bool
    after: int
    limit: int


# --- the state itself ------------------------------------------------------------------------------------------------


@wire(168, added=1)
@value
class Upgrade:
    """Apply the rules of state version `version` from here on, since every member knows them.

    A leader proposes this, never a client. `cluster` becomes the identity of a cluster that has none yet.
    `voters` are the members with the incarnations that they reported.
    """

    version: int
    cluster: int
    voters: Annotated[tuple[Voter, ...], MaxItems(limits.NODES_MAX)] = ()


Query = Describe | ListClaims | Validate | GetRegister | DescribeNamespace | ListRecords | ReadEvents
Operation = (
    OpenSession
    | AttachSession
    | CloseSession
    | EndSession
    | Ping
    | KeepAlive
    | Claim
    | Cancel
    | Amend
    | Renew
    | Release
    | Break
    | Adopt
    | CreateSemaphore
    | UpdateSemaphore
    | ResizeSemaphore
    | DeleteSemaphore
    | Pin
    | Unpin
    | CreateNamespace
    | AlterNamespace
    | DropNamespace
    | PutRegister
    | EraseRegister
    | PurgeRegisters
    | Transact
    | Describe
    | ListClaims
    | Validate
    | GetRegister
    | DescribeNamespace
    | ListRecords
    | ReadEvents
    | Allow
    | Revoke
    | ListKeys
)
QUERIES: Final = (Describe, ListClaims, Validate, GetRegister, DescribeNamespace, ListRecords, ReadEvents, ListKeys)
"""Operations that change nothing."""
REPEATABLE: Final = (OpenSession, AttachSession, CloseSession, EndSession, Ping, KeepAlive, *QUERIES)
"""Operations that may run twice without harm, so their answers are not kept for retries."""
SESSIONLESS: Final = (OpenSession, AttachSession, EndSession, KeepAlive, *QUERIES)
"""Operations that need no session."""


MANAGING: Final = (
    EndSession,
    Break,
    CreateSemaphore,
    UpdateSemaphore,
    ResizeSemaphore,
    DeleteSemaphore,
    Pin,
    Unpin,
    CreateNamespace,
    AlterNamespace,
    DropNamespace,
    PurgeRegisters,
    Transact,
    Allow,
    Revoke,
)
"""Operations that cause the events in `events.AUDITED`, which say from where they were asked for."""


@wire(50, added=3)
@value
class Command:
    """An operation in the log, with its session and number (a retry has the same) and the gateway's tag for the answer.

    The client has seen the answers to all its numbers below `acked_below`. Only the gateway of the leader that proposed
    the command understands the tag. `strict`: a namespace must be created before it is used. `proof`: see `proof_of`.
    `who`: the name of the client's key, if it has one. `limited`: it may do only what its rule allows. `address`: where
    the client is, if it has a key and the operation is one of `MANAGING`.
    """

    tag: int
    session: int
    number: int
    acked_below: int
    operation: Operation | Upgrade
    strict: bool = False
    proof: int = 0
    who: KeyName = ""
    limited: bool = False
    address: PeerAddress = ""


def version_needed(operation: Operation, *, limited: bool) -> int:
    """Return the state version from which on the log may hold this. `limited`: as in `Command`."""
    match operation:
        case PurgeRegisters():
            return versions.SPACE_IS_RECOVERABLE
        case Allow(bytes_max=bytes_max) if bytes_max != AS_BEFORE:
            return versions.BYTE_QUOTAS
        case Amend() | EndSession() | DeleteSemaphore(force=True) if limited:  # before, they reached foreign leases
            return versions.INDIRECT_RIGHTS
        case _ if limited or isinstance(operation, ACCESS_COMMANDS):
            return versions.KEYS_HAVE_RIGHTS
        case ResizeSemaphore():
            return versions.UNITS_VARY
        case Claim(resources=resources) if resources[0].count == ALL_FREE:
            return versions.UNITS_VARY
        case _:
            return versions.FIRST
