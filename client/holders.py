"""Juju-style leases, which are addressed by holder name instead of by token.

This module does no I/O. Each call is a generator that yields operations, receives their results, and returns the
outcome. The service identifies a lease only by its token, so each call first looks up the holder's token. Because the
operation that follows uses that token, it can never affect another holder's lease. If the lease changes between the
lookup and the operation on every attempt, the call raises ServiceBusy.
"""

from typing import Final

from ..core.value import frozen
from ..core.wire.commands import Claim, Describe, Release, Renew
from ..core.wire.resources import Mode, Resource
from ..core.wire.results import ClaimInfo, ClaimPage, ClaimStatus, Denied, NotHeld, Renewed
from ..core.wire.validation import check_holder
from .errors import NotHeldError, Refused, ServiceBusy, expect
from .operations import Steps

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts if the lease keeps changing between the lookup and the operation."""


class ClaimDenied(Refused):
    """The claim was definitely not granted (Juju's ErrClaimDenied).

    `holder` is the current holder. It is empty if the lease is unavailable for some other reason, given in the message.
    """

    def __init__(self, holder: str, why: str = "") -> None:
        detail = f": {why}" if why else ""
        super().__init__(f"the lease is held by {holder!r}" if holder else f"the lease is unavailable{detail}")
        self.holder = holder


@frozen
class HeldLease:
    """A granted lease, valid at least until `expires_at_ms` on the lease clock."""

    token: int
    expires_at_ms: int


def _find_lease(page: ClaimPage, path: tuple[str, ...], holder: str = "") -> ClaimInfo | None:
    """Find the exclusive lease on exactly this path. If `holder` is given, ignore the leases of other holders."""
    for info in page.claims:
        exclusive = any(resource.path == path and resource.mode == Mode.WRITE for resource in info.resources)
        if info.token and exclusive and holder in ("", info.holder):
            return info
    return None


def _contention_error(path: tuple[str, ...]) -> ServiceBusy:
    return ServiceBusy(f"the lease on {'/'.join(path)!r} is changing too quickly; try again shortly")


def claim(namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int, data: bytes = b"") -> Steps[HeldLease]:
    """Acquire the lease, or extend it to at least `ttl_ms` from now. Raise ClaimDenied if it has another holder."""
    check_holder(holder)
    denied: Denied | None = None
    for _ in range(ATTEMPTS_MAX):
        page = expect((yield Describe(namespace, path)), ClaimPage)
        lease = _find_lease(page, path, holder)
        if lease is not None:
            renewed = yield Renew(lease.token, ttl_ms)
            if not isinstance(renewed, NotHeld):
                return HeldLease(lease.token, expect(renewed, Renewed).expires_at_ms)
            denied = None
            continue  # the lease ended after the lookup
        resources = (Resource(path, Mode.WRITE),)
        result = yield Claim(namespace, resources, holder, data, ttl_ms, wait_ms=0, detached=True)
        if isinstance(result, ClaimStatus):
            return HeldLease(result.token, result.expires_at_ms)
        denied = expect(result, Denied)
        if denied.holder != holder or not denied.token:
            break  # otherwise the same holder acquired it after the lookup, so retry
    if denied is None:
        raise _contention_error(path)
    raise ClaimDenied(denied.holder, denied.reason)


def extend(namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int) -> Steps[HeldLease]:
    """Extend the holder's lease to at least `ttl_ms` from now. Raise NotHeldError if it has none."""
    check_holder(holder)
    for _ in range(ATTEMPTS_MAX):
        lease = yield from check(namespace, path, holder)
        renewed = yield Renew(lease.token, ttl_ms)
        if not isinstance(renewed, NotHeld):
            return HeldLease(lease.token, expect(renewed, Renewed).expires_at_ms)
    raise _contention_error(path)


def revoke(namespace: str, path: tuple[str, ...], holder: str) -> Steps[bool]:
    """Release the holder's lease. Return False if the path is not held; raise NotHeldError if it has another holder."""
    check_holder(holder)
    for _ in range(ATTEMPTS_MAX):
        page = expect((yield Describe(namespace, path)), ClaimPage)
        lease = _find_lease(page, path, holder)
        if lease is None:
            other = _find_lease(page, path)
            if other is None:
                return False
            raise NotHeldError(f"{other.holder!r} holds {'/'.join(path)!r}, not {holder!r}")
        if not isinstance((yield Release(lease.token)), NotHeld):
            return True
    raise _contention_error(path)


def check(namespace: str, path: tuple[str, ...], holder: str) -> Steps[ClaimInfo]:
    """Return the holder's lease, or raise NotHeldError (Juju's Token.Check)."""
    check_holder(holder)
    page = expect((yield Describe(namespace, path)), ClaimPage)
    lease = _find_lease(page, path, holder)
    if lease is None:
        raise NotHeldError(f"{holder!r} does not hold {'/'.join(path)!r}")
    return lease


@frozen
class Token:
    """An assertion that a holder has a lease, which can be verified later (Juju's Token)."""

    namespace: str
    path: tuple[str, ...]
    holder: str

    def check(self) -> Steps[ClaimInfo]:
        """Return the lease, or raise NotHeldError if the holder does not have it."""
        return check(self.namespace, self.path, self.holder)
