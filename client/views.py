"""What others see of a name: who holds it, who waits, and why else it may not be free."""

import datetime as dt
from dataclasses import replace

from ..core.value import frozen
from ..core.wire.resources import Mode, Resource
from ..core.wire.results import About, ClaimInfo, ClaimPhase, Lapsed
from . import clock
from .durations import checked_gap


@frozen
class LeaseView:
    """Somebody's lease or waiting claim, as the service described it; its holder uses `Lease` instead.

    `expires_in`: seconds from when the answer came, by the clock of the service (0.0 for a waiting claim).
    """

    name: str
    namespace: str
    holder: str
    token: int
    waiting: bool
    claim: int
    session: int
    detached: bool
    ttl: float
    data: bytes
    held_for: float
    expires_in: float
    deadline_local_ms: int
    path: tuple[str, ...] = ()
    resources: tuple[Resource, ...] = ()

    @property
    def renewed_ago(self) -> float | None:
        """How many seconds ago it was granted or last renewed by its own ttl; None for one without, or that waits."""
        return max(0.0, self.ttl - self.expires_in) if self.ttl and not self.waiting else None

    def expire_time_unsafe(self) -> int:
        """Return when it should end, in milliseconds since the epoch on this machine's wall clock; see `Lease`."""
        return clock.wall_ms(self.deadline_local_ms)

    def expire_time_with_safety_gap(self, gap: dt.timedelta) -> dt.datetime:
        """Return the deadline *plus* `gap`: after that time the lease has ended, unless it was renewed meanwhile."""
        return clock.as_datetime(self.expire_time_unsafe()) + checked_gap(gap)


@frozen
class Lapse:
    """A lease that ended recently without a release by its holder, and for how many seconds its name stays closed."""

    holder: str
    token: int
    ended_ago: float
    held_for: float
    closed_for: float
    why: str


@frozen
class Description:
    """Everything that the service knows about a name.

    `leases`: the holders, then the waiting claims in order, then leases that overlap it. `limit` 0: it is no semaphore.
    `created`: the semaphore stays until it is deleted, with its `data`. `version` 0: it has no register.
    """

    leases: tuple[LeaseView, ...]
    limit: int
    created: bool
    units: int
    data: bytes
    pins: tuple[str, ...]
    version: int
    lapse: Lapse | None

    @property
    def closed_for(self) -> float:
        """For how many seconds the name stays closed because its last lease lapsed."""
        return self.lapse.closed_for if self.lapse is not None else 0.0


def claim_view(info: ClaimInfo, anchor: clock.Anchor) -> LeaseView:
    """Return the public view of a claim as of the anchor's latest response."""
    return lease_view(info, anchor.clock_ms, anchor.over_after_ms(info.expires_at_ms))


def lease_view(info: ClaimInfo, clock_ms: int, over_after_ms: int) -> LeaseView:
    """Return a claim as users see it, with times on this client's clock."""
    held = info.phase == ClaimPhase.HELD
    return LeaseView(
        name="/".join(info.path),
        namespace=info.namespace,
        holder=info.holder,
        token=info.token,
        waiting=not held,
        claim=info.claim,
        session=info.session,
        detached=info.detached,
        ttl=info.ttl_ms / 1000,
        data=info.data,
        held_for=max(0, clock_ms - info.since_ms) / 1000,
        expires_in=max(0, info.expires_at_ms - clock_ms) / 1000 if held else 0.0,
        deadline_local_ms=over_after_ms if held else clock.now_ms(),
        path=info.path,
        resources=tuple([replace(each, mode=Mode(each.mode)) for each in info.resources]),  # it is sent as a number
    )


def description(leases: list[LeaseView], about: About, clock_ms: int) -> Description:
    """Return what the service knows of a name, when its lease clock was at `clock_ms`."""
    return Description(
        leases=tuple(leases),
        limit=about.limit,
        created=about.limit > 0 and not about.ephemeral,
        units=about.units,
        data=about.data,
        pins=about.pins,
        version=about.version,
        lapse=_lapse(about.lapsed[0], clock_ms) if about.lapsed else None,
    )


def _lapse(lapsed: Lapsed, clock_ms: int) -> Lapse:
    return Lapse(
        holder=lapsed.holder,
        token=lapsed.token,
        ended_ago=max(0, clock_ms - lapsed.ended_at_ms) / 1000,
        held_for=max(0, lapsed.ended_at_ms - lapsed.since_ms) / 1000,
        closed_for=max(0, lapsed.closed_until_ms - clock_ms) / 1000,
        why=lapsed.why,
    )
