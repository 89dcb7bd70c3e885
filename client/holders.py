"""Leases that are addressed by the name of their holder, as in Juju.

There is no I/O here. Each function is a generator: it yields operations, receives their results, and returns the
outcome. The service knows a grant only by its token, so the token of a holder is looked up first. The next operation
uses that token, and so it can never touch the lease of another holder.
"""

from typing import Final

from ..core.value import frozen
from ..core.wire.commands import Claim, Describe, Release, Renew
from ..core.wire.resources import Mode, Resource
from ..core.wire.results import ClaimInfo, ClaimPage, ClaimStatus, Denied, NotHeld, Renewed
from ..core.wire.validation import check_holder
from .errors import NotHeldError, Refused, ServiceBusy, expect
from .operations import Steps

TRIES: Final = 5
"""How often to try again when the lease changed between the lookup and the operation."""


class ClaimDenied(Refused):
    """Another holder, `holder`, has the lease; this claim certainly holds nothing (Juju's ErrClaimDenied)."""

    def __init__(self, holder: str, why: str = "") -> None:
        """Name the holder, or give the reason why the lease is not free although it has none."""
        super().__init__(f"{holder!r} holds it" if holder else f"it is not free{why and f': {why}'}")
        self.holder = holder


@frozen
class Held:
    """A lease that its holder has. It lasts at least until `expires_at_ms` on the lease clock."""

    token: int
    expires_at_ms: int


def lease_of(page: ClaimPage, path: tuple[str, ...], holder: str = "") -> ClaimInfo | None:
    """Return the lease on exactly this path, from a description of the path. If `holder` is given, only its lease."""
    for info in page.claims:
        alone = any(resource.path == path and resource.mode == Mode.WRITE for resource in info.resources)
        if info.token and alone and holder in ("", info.holder):
            return info
    return None


def claim(namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int, data: bytes = b"") -> Steps[Held]:
    """Take the lease if it is free. If the holder has it already, extend it to `ttl_ms` from now; never shorten it.

    Raises:
        ClaimDenied: another holder has it.
        ServiceBusy: its holder changed at each attempt; try again.
    """
    check_holder(holder)
    denied: Denied | None = None
    for _ in range(TRIES):
        page = expect((yield Describe(namespace, path)), ClaimPage)
        mine = lease_of(page, path, holder)
        if mine is not None:
            renewed = yield Renew(mine.token, ttl_ms)
            if not isinstance(renewed, NotHeld):
                return Held(mine.token, expect(renewed, Renewed).expires_at_ms)
            denied = None
            continue  # it ended meanwhile
        resources = (Resource(path, Mode.WRITE),)
        result = yield Claim(namespace, resources, holder, data, ttl_ms, wait_ms=0, detached=True)
        if isinstance(result, ClaimStatus):
            return Held(result.token, result.expires_at_ms)
        denied = expect(result, Denied)
        if denied.holder != holder or not denied.token:
            break  # otherwise the same holder took it meanwhile
    if denied is None:
        raise ServiceBusy(f"the lease on {'/'.join(path)!r} changes too quickly; try again soon")
    raise ClaimDenied(denied.holder, denied.why)


def extend(namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int) -> Steps[Held]:
    """Extend the holder's lease to at least `ttl_ms` from now, not by `ttl_ms`.

    Raises:
        NotHeldError: the holder does not have it.
        ServiceBusy: it changed at each attempt; try again.
    """
    check_holder(holder)
    for _ in range(TRIES):
        mine = yield from check(namespace, path, holder)
        renewed = yield Renew(mine.token, ttl_ms)
        if not isinstance(renewed, NotHeld):
            return Held(mine.token, expect(renewed, Renewed).expires_at_ms)
    raise ServiceBusy(f"the lease on {'/'.join(path)!r} changes too quickly; try again soon")


def revoke(namespace: str, path: tuple[str, ...], holder: str) -> Steps[bool]:
    """End the holder's lease. Return False if the path has no lease.

    Raises:
        NotHeldError: another holder has it.
        ServiceBusy: it changed at each attempt; try again.
    """
    check_holder(holder)
    for _ in range(TRIES):
        page = expect((yield Describe(namespace, path)), ClaimPage)
        mine = lease_of(page, path, holder)
        if mine is None:
            other = lease_of(page, path)
            if other is None:
                return False
            raise NotHeldError(f"{other.holder!r} holds {'/'.join(path)!r}, not {holder!r}")
        if not isinstance((yield Release(mine.token)), NotHeld):
            return True
    raise ServiceBusy(f"the lease on {'/'.join(path)!r} changes too quickly; try again soon")


def check(namespace: str, path: tuple[str, ...], holder: str) -> Steps[ClaimInfo]:
    """Return the holder's lease (Juju's Token.Check).

    Raises:
        NotHeldError: the holder does not have it.
    """
    check_holder(holder)
    page = expect((yield Describe(namespace, path)), ClaimPage)
    mine = lease_of(page, path, holder)
    if mine is None:
        raise NotHeldError(f"{holder!r} does not hold {'/'.join(path)!r}")
    return mine


@frozen
class Token:
    """States that a holder has a lease. `check` asks the service whether that is true (Juju)."""

    namespace: str
    path: tuple[str, ...]
    holder: str

    def check(self) -> Steps[ClaimInfo]:
        """Return the lease, as `check` does."""
        return check(self.namespace, self.path, self.holder)
