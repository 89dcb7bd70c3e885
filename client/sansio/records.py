"""What a client stores about each lease that it holds, and about each acquire that waits."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from ...core.value import value
from ...core.wire.commands import Claim
from ...core.wire.resources import Mode, Resource
from ...core.wire.results import ClaimInfo, ClaimStatus, Result
from ..states import LeaseState, Loss
from .requests import Call, Callback

_OVER: Final = (LeaseState.LOST, LeaseState.RELEASED)


@value
class Terms:
    """The terms of a lease: whether it is renewed in the background, for how long, and only with progress or always.

    0 stands for without end.
    """

    auto_renew: bool = True
    max_hold_ms: int = 0
    progress_ms: int = 0


DEFAULT_TERMS: Final = Terms()


@dataclass(slots=True, eq=False)
class LeaseRecord:
    """A lease of this client. `expires_at_ms` is on the lease clock; without ttl the session's counts."""

    namespace: str
    path: tuple[str, ...]
    holder: str
    data: bytes
    claim: int
    token: int
    ttl_ms: int
    expires_at_ms: int
    auto_renew: bool
    detached: bool
    session: int
    state: LeaseState = LeaseState.HELD
    reason: str = ""
    loss: Loss | None = None
    renew_at_ms: int = 0
    renewing: bool = False
    renewed_ms: int = 0
    lateness_ms: int = 0
    hold_until_ms: int = 0
    pinned: bool = False  # the service does not let it expire until it is unpinned, which this client may not be told
    bound_ms: int = 0  # on the lease clock: when the service ends it, however it is renewed (0: it does not)
    progress_ms: int = 0
    progress_at_ms: int = 0
    kept_until: Callable[[int], int] | None = None  # the later deadline of the parent's and the keeper's
    on_change: Callable[["LeaseRecord"], None] | None = None

    resources: tuple[Resource, ...] = ()
    laid_down: int = 0  # so many requests of this client are under way that may end it
    vanished: bool = False  # the service has said meanwhile that it is not held

    @property
    def over(self) -> bool:
        """Whether it has been lost or released."""
        return self.state in _OVER

    @property
    def kept_alive(self) -> bool:
        """Whether it is renewed in the background: as its holder wants, or as the operator does who has pinned it."""
        return self.auto_renew or self.pinned


AcquireResult: TypeAlias = LeaseRecord | Result
"""The lease if it was granted, otherwise the service's response, such as `Denied`."""

AcquireCallback: TypeAlias = Callback[AcquireResult]


@dataclass(slots=True, eq=False)
class Acquire:
    """An acquire in progress."""

    operation: Claim
    on_done: AcquireCallback
    deadline_ms: int | None
    terms: Terms
    claim: int = 0  # once it stands in the queue
    call: Call | None = None
    waiters_ahead: int = 0
    finished: bool = False
    withdrawing: bool = False
    lease: LeaseRecord | None = None
    token: int = 0  # of a grant of which it is not known yet whether the news came in time
    ghost: bool = False  # a session that ended may have left a grant behind, which lives until its ttl runs out

    @property
    def observes(self) -> bool:
        """Whether it only waits for others to let go."""
        return self.operation.resources[0].mode == Mode.OBSERVE


@value
class Waiting:
    """What a client waits for in a queue. `waiters_ahead`: how many claims wait before it, on any of its paths.

    Holders are not counted. If a client waits in many long queues, not everything is counted: 1000 means that many or
    more, or not counted.
    """

    name: str
    path: tuple[str, ...]
    resources: tuple[Resource, ...]
    holder: str
    waiters_ahead: int

    @classmethod
    def of(cls, acquire: Acquire) -> "Waiting":
        """Return it as users see it."""
        claim = acquire.operation
        path = claim.resources[0].path
        return cls("/".join(path), path, claim.resources, claim.holder, acquire.waiters_ahead)

    @property
    def position(self) -> int:
        """Its place in the queue: 1 for the next one."""
        return self.waiters_ahead + 1


def granted(acquire: Acquire, status: ClaimStatus, session: int) -> LeaseRecord:
    """Return the record of a lease that was granted."""
    claim = acquire.operation
    lease = LeaseRecord(  # by position, which takes half the time
        claim.namespace,
        claim.resources[0].path,
        claim.holder,
        claim.data,
        status.claim,
        status.token,
        status.ttl_ms,  # the namespace may have one for those who ask for none
        status.expires_at_ms,
        acquire.terms.auto_renew,
        claim.detached,
        session,
    )
    lease.resources = (replace(claim.resources[0], count=status.units),) if status.units else claim.resources
    lease.bound_ms, lease.pinned = status.hold_until_ms, status.pinned
    return lease


def record_from_claim(info: ClaimInfo, session: int) -> LeaseRecord:
    """Build the record of a lease that was granted to another client."""
    return LeaseRecord(
        namespace=info.namespace,
        path=info.resources[0].path if info.resources else info.path,
        resources=info.resources,
        holder=info.holder,
        data=info.data,
        claim=info.claim,
        token=info.token,
        ttl_ms=info.ttl_ms,
        bound_ms=info.hold_until_ms,
        expires_at_ms=info.expires_at_ms,
        auto_renew=True,
        detached=info.detached,
        session=session,
    )
