"""The answers to commands."""

import enum
from typing import Annotated, Final

from .. import limits
from ..value import value
from .access import KeyPage
from .causes import Cause
from .codec import MaxBytes, MaxItems, wire
from .commands import Data, Description, Holder, Namespace, NamespaceConfig, Reason, Resources
from .events import Event
from .resources import Name, Path


class ClaimPhase(enum.IntEnum):
    """The phases of a claim."""

    GONE = 0
    WAITING = 1
    HELD = 2


GONE, WAITING, HELD = ClaimPhase
"""For code that runs for every command, as the modes in `resources`."""


@wire(61)
@value
class SessionClosed:
    """The session has ended, and this many grants were released."""

    released: int


@wire(62, added=4)
@value
class ClaimStatus:
    """The state of claim `claim`. Times are on the lease clock; `hold_until_ms` 0: renewals have no limit.

    For a claim that is GONE, `cause` says how it ended (see `causes`; "": not known, or no longer). `why` is the reason
    that a person gave, `by` the session that has taken the claim over. A `pinned` claim does not expire, whatever its
    deadline, until its last pin is removed. `units`: how many a claim for all free units got, in the answer to it.
    """

    claim: int
    phase: int
    token: int
    expires_at_ms: int
    waiters_ahead: int
    ttl_ms: int = 0
    hold_until_ms: int = 0
    why: Reason = ""
    cause: Cause = ""
    by: int = 0
    pinned: bool = False
    units: int = 0


@wire(63)
@value
class Pong:
    """The session lives at least until `expires_at_ms`. `claims` is the state of the requested claims."""

    expires_at_ms: int
    claims: Annotated[tuple[ClaimStatus, ...], MaxItems(limits.CLAIMS_PER_PING_MAX)]


@wire(131, added=1)
@value
class Lapsed:
    """A lease that expired or was broken recently. Its name is closed until `closed_until_ms`.

    `cause` and `why` are as in `ClaimStatus`.
    """

    claim: int
    holder: Holder
    token: int
    since_ms: int
    ended_at_ms: int
    closed_until_ms: int
    why: Reason
    cause: Cause = ""


@wire(64, added=3)
@value
class Denied:
    """Certainly not held: another claim holds the resource, or waits for it in front of this one (P9).

    Without a holder, no single claim is to blame. Then `paths` in `namespace` are closed until `expires_at_ms`, since
    the lease `lapsed` ended there; or, without `lapsed`, something under the single path is held or waited for.
    """

    holder: Holder
    token: int
    expires_at_ms: int
    why: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)] = ""
    namespace: Namespace = ""
    paths: Annotated[tuple[Path, ...], MaxItems(limits.RESOURCES_PER_CLAIM_MAX)] = ()
    lapsed: Annotated[tuple[Lapsed, ...], MaxItems(1)] = ()


@wire(65)
@value
class Cancelled:
    """The claim is gone. `was` is its phase before."""

    was: int


@wire(66)
@value
class Renewed:
    """The grant lasts at least until `expires_at_ms` on the lease clock."""

    expires_at_ms: int


@wire(67)
@value
class NotHeld:
    """No grant with this token is held: it was released, has expired, or never existed."""


@wire(68)
@value
class Released:
    """The grant of this token was held, and is now released."""


def shortened(text: str) -> str:
    """Return as much of a text as fits into an answer: it may contain a path, which can be longer.

    An answer that is too long could be written but not read, and would stop any node that reads it from a snapshot or
    from disk.
    """
    whole = text.encode()
    most = limits.DETAIL_BYTES_MAX
    return text if len(whole) <= most else whole[: most - len("…".encode())].decode(errors="ignore") + "…"


@wire(149)
@value
class Facts:
    """What a refusal is about: the sentence in `wording`, the name or path in it, and its numbers."""

    about: Annotated[str, MaxBytes(32)]
    name: Path = ()
    numbers: Annotated[tuple[int, ...], MaxItems(4)] = ()


@wire(69, added=1)
@value
class Failed:
    """The command had no effect, for the reason `code` (one of `FAILURES`). `facts` may have details."""

    code: Annotated[str, MaxBytes(64)]
    detail: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)]
    facts: Annotated[tuple[Facts, ...], MaxItems(1)] = ()


@wire(70)
@value
class ClaimInfo:
    """Everything known of one claim, for people and tools."""

    claim: int
    namespace: Namespace
    path: Path
    phase: int
    holder: Holder
    session: int
    token: int
    ttl_ms: int
    since_ms: int
    expires_at_ms: int
    detached: bool
    data: Data
    resources: Resources = ()
    hold_until_ms: int = 0


@wire(60)
@value
class SessionOpened:
    """The session's number, and when on the lease clock it ends unless it is kept alive.

    A client that attaches a session also gets the first page of its claims, as in `ClaimPage`. This answer is not kept:
    a repetition shows the claims as they are then.
    """

    session: int
    expires_at_ms: int
    attach: int = 0
    claims: Annotated[tuple[ClaimInfo, ...], MaxItems(limits.LIST_PAGE_MAX)] = ()
    upto: int = 0


@wire(132)
@value
class About:
    """What is known of a path besides its claims.

    `limit` 0: no semaphore. `units` are held by claims that count or read on exactly this path. `version` 0: no
    register.
    """

    limit: int
    ephemeral: bool
    units: int
    data: Data
    version: int
    pins: Annotated[tuple[Name, ...], MaxItems(limits.PINS_PER_NAME_MAX)]
    lapsed: Annotated[tuple[Lapsed, ...], MaxItems(1)]


@wire(71)
@value
class ClaimPage:
    """Claims in order. If `upto` is not 0, more may follow after claim `upto`, even if this page is empty.

    `waiting` counts waiting claims: in the whole queue of a described resource, or in this page of a listing.
    `revision` is that of the last event before this was read. `about` is set if a resource was described.
    """

    claims: Annotated[tuple[ClaimInfo, ...], MaxItems(limits.LIST_PAGE_MAX)]
    waiting: int
    upto: int
    revision: int = 0
    about: Annotated[tuple[About, ...], MaxItems(1)] = ()


@wire(133)
@value
class KeptAlive:
    """Until when each session in a `KeepAlive` lives. 0: it has ended; 1: it was stolen."""

    expires_at_ms: Annotated[tuple[int, ...], MaxItems(limits.PINGS_MERGED_MAX)]


@wire(134)
@value
class Done:
    """The operation ran; `changed` says whether it made a difference."""

    changed: bool


@wire(135)
@value
class ChainLink:
    """One link of a deadlock: this holder holds the grant of `token` on `path`, and waits for that of the next link."""

    holder: Holder
    namespace: Namespace
    path: Path
    token: int


@wire(136)
@value
class DeadlockDetected:
    """Not queued, since the claims in `circle` all wait for each other, and none would ever be granted.

    The last link is the claim that was refused. In a very long deadlock, this many links before the first are
    `left_out`.
    """

    circle: Annotated[tuple[ChainLink, ...], MaxItems(limits.DEADLOCK_LINKS_MAX)]
    left_out: int = 0


@wire(137)
@value
class Register:
    """The contents of a register; `version` 0: none. `token` is that of the grant under which it was written.

    The version is the revision of the write. So it grows with each write, and no earlier register of this name had it.
    """

    version: int
    token: int
    data: Data


@wire(138)
@value
class VersionDiffers:
    """Not written, since the register has this version."""

    version: int


@wire(201)
@value
class Purged:
    """This many registers were erased. If `upto` is not 0, more may follow after number `upto`."""

    count: int
    upto: int


@wire(139)
@value
class Valid:
    """The grant is held; this is its claim."""

    claim: ClaimInfo


@wire(140)
@value
class NamespaceInfo:
    """A namespace: its config, whether it was created or is only used, and how much is in it."""

    number: int
    name: Namespace
    created: bool
    config: NamespaceConfig
    claims: int
    sessions: int


@wire(141)
@value
class SessionInfo:
    """A session, for operators."""

    number: int
    namespace: Namespace
    description: Description
    timeout_ms: int
    expires_at_ms: int
    attach: int
    held: int
    waiting: int


@wire(142)
@value
class SemaphoreInfo:
    """A semaphore that was created, how many units are held, and how many claims wait."""

    number: int
    namespace: Namespace
    path: Path
    limit: int
    units: int
    waiting: int
    data: Data


@wire(143)
@value
class PinInfo:
    """A pinned path, and the entities that pin it."""

    number: int
    namespace: Namespace
    path: Path
    entities: Annotated[tuple[Name, ...], MaxItems(limits.PINS_PER_NAME_MAX)]


@wire(144)
@value
class RegisterInfo:
    """A register, without its data."""

    number: int
    namespace: Namespace
    path: Path
    version: int
    token: int


Listed = NamespaceInfo | SessionInfo | SemaphoreInfo | PinInfo | RegisterInfo
LISTED: Final = ("namespaces", "sessions", "semaphores", "pins", "registers")
"""What `ListRecords` lists."""


@wire(145)
@value
class RecordPage:
    """Records by number. If `upto` is not 0, more may follow after number `upto`, even if this page is empty."""

    records: Annotated[tuple[Listed, ...], MaxItems(limits.LIST_PAGE_MAX)]
    upto: int


@wire(146)
@value
class EventPage:
    """Events after the requested revision. All events of the path up to revision `upto` are included.

    `missed_upto`: events up to this one are no longer kept, so some may be missing (0: none).
    """

    events: Annotated[tuple[Event, ...], MaxItems(limits.EVENT_PAGE_MAX)]
    upto: int
    missed_upto: int


FREE: Final = "it is free"
"""Why an observing claim is gone after the path became free."""

HELD_LONG: Final = "it was held for as long as it may be"
"""Why a grant that was renewed has expired."""

OVERDUE: Final = "it was overdue, and its last pin is gone"
"""Why a grant that only a pin kept alive has expired."""

TAKEN_OVER: Final = "it was taken over"
"""How the reason of a grant that another session adopted begins."""

SESSION_EXPIRED = "session_expired"
SESSION_STOLEN = "session_stolen"
WRONG_KEY = "wrong_key"
OUT_OF_SEQUENCE = "out_of_sequence"
STALE_NUMBER = "stale_number"
TOO_MANY = "too_many"
NO_TTL = "no_ttl"
TTL_TOO_LONG = "ttl_too_long"
NO_SUCH_NAMESPACE = "no_such_namespace"
NAMESPACE_EXISTS = "namespace_exists"
NAMESPACE_IN_USE = "namespace_in_use"
BAD_CONFIG = "bad_config"
NO_SUCH_SEMAPHORE = "no_such_semaphore"
SEMAPHORE_EXISTS = "semaphore_exists"
SEMAPHORE_IN_USE = "semaphore_in_use"
LIMIT_DIFFERS = "limit_differs"
COUNT_TOO_LARGE = "count_too_large"
CANNOT_GROW = "cannot_grow"
NOT_COVERED = "not_covered"
NOT_ALLOWED = "not_allowed"

FAILURES = {
    SESSION_EXPIRED: "the session has ended, or never was",
    SESSION_STOLEN: "the session was taken over by another client",
    WRONG_KEY: "the session was opened with another key",
    OUT_OF_SEQUENCE: "the session was attached later than this attachment",
    STALE_NUMBER: "the answer to this request was acknowledged long ago",
    TOO_MANY: "a limit of the service is reached",
    NO_TTL: "the lease has no ttl: it lives as long as its session",
    TTL_TOO_LONG: "the namespace allows no ttl as long as this",
    NO_SUCH_NAMESPACE: "there is no such namespace, and this service makes none by its being used",
    NAMESPACE_EXISTS: "the namespace was created before",
    NAMESPACE_IN_USE: "the namespace is in use",
    BAD_CONFIG: "the settings of the namespace would contradict each other",
    NO_SUCH_SEMAPHORE: "there is no such semaphore",
    SEMAPHORE_EXISTS: "the semaphore was created before",
    SEMAPHORE_IN_USE: "the semaphore is held or waited for, or claims without a semaphore stand there",
    LIMIT_DIFFERS: "the semaphore has another limit, or was created",
    COUNT_TOO_LARGE: "the semaphore has fewer units than this: it would never be granted",
    CANNOT_GROW: "a claim can be made smaller, never larger",
    NOT_COVERED: "the grant does not cover this path with a claim to write",
    NOT_ALLOWED: "the key of this client does not allow this",
}

_Outcome = (
    Released
    | Renewed
    | NotHeld
    | Done
    | Register
    | VersionDiffers
    | Failed
)  # fmt: skip


@wire(147)
@value
class Transacted:
    """Every check passed and every step ran. These are the results of the steps, in order."""

    results: Annotated[tuple[_Outcome, ...], MaxItems(limits.TRANSACTION_ITEMS_MAX)]


@wire(148, added=1)
@value
class Declined:
    """Nothing was done: this check failed, or this step was impossible. `index` counts from 0."""

    part: Annotated[str, MaxBytes(8)]
    index: int
    reason: Annotated[str, MaxBytes(limits.DETAIL_BYTES_MAX)]
    facts: Annotated[tuple[Facts, ...], MaxItems(1)] = ()


Result = (
    SessionOpened
    | SessionClosed
    | ClaimStatus
    | Pong
    | KeptAlive
    | Denied
    | DeadlockDetected
    | Cancelled
    | Renewed
    | NotHeld
    | Released
    | Failed
    | Done
    | Register
    | VersionDiffers
    | Purged
    | Transacted
    | Declined
    | Valid
    | ClaimPage
    | NamespaceInfo
    | RecordPage
    | EventPage
    | KeyPage
)
