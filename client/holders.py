"""Juju-style leases, which are addressed by holder name instead of by token.

This module does no I/O. Each call is a generator that yields operations, receives their results, and returns the
outcome. The service identifies a lease only by its token, so each call first looks up the holder's token. Because the
operation that follows uses that token, it can never affect another holder's lease. If the lease changes between the
lookup and the operation on every attempt, the call raises ServiceBusy.

`clock_ms` returns the lease clock as of the latest response.
"""

from collections.abc import Callable
from typing import Final

from ..core.text import format_name
from ..core.value import frozen
from ..core.wire.commands import Amend, Claim, Describe, Release, Renew
from ..core.wire.resources import Mode, Resource
from ..core.wire.results import ClaimInfo, ClaimPage, ClaimStatus, Denied, NotHeld, Renewed
from ..core.wire.validation import check_holder, check_operation
from .errors import LessorError, NotHeldError, Refused, ServiceBusy, expect
from .operations import Steps

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts if the lease keeps changing between the lookup and the operation."""


class ClaimDenied(Refused):
    """The claim was definitely not granted (Juju's ErrClaimDenied).

    `holder` is the current holder. It is empty if the lease is unavailable for some other reason, given in the message.
    It is the requested holder if that holder's lease cannot be made to last for the duration.
    """

    __module__ = "lessor"

    def __init__(self, holder: str, why: str = "") -> None:
        detail = f": {why}" if why else ""
        super().__init__(f"the lease is held by {holder!r}{detail}" if holder else f"the lease is unavailable{detail}")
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
    return ServiceBusy(f"the lease on {format_name(path)} is changing too quickly; try again shortly")


def _renew(lease: ClaimInfo, ttl_ms: int, clock_ms: int) -> Steps[HeldLease | None]:
    """Extend a lease by the full `ttl_ms` or not at all (P4). Return None if it has ended since the lookup."""
    if 0 < lease.hold_until_ms < clock_ms + ttl_ms:
        raise ClaimDenied(lease.holder, "its max_hold would end it before the duration has passed; revoke it first")
    renewed = yield Renew(lease.token, ttl_ms)
    return None if isinstance(renewed, NotHeld) else HeldLease(lease.token, expect(renewed, Renewed).expires_at_ms)


def _replace_data(lease: ClaimInfo, data: bytes) -> Steps[bool]:
    """Replace the data of a lease that was just extended. Return False if it has ended."""
    try:
        amended = yield Amend(lease.claim, replace_data=True, data=data)
    except LessorError as error:
        error.indefinite = True  # the extension has taken effect (P9)
        raise
    return isinstance(amended, ClaimStatus)


def claim(
    namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int, data: bytes = b"", *, clock_ms: Callable[[], int]
) -> Steps[HeldLease]:
    """Acquire the lease, or extend it to at least `ttl_ms` from now and store any new `data`, or raise ClaimDenied."""
    check_holder(holder)
    operation = Claim(namespace, (Resource(path, Mode.WRITE),), holder, data, ttl_ms, wait_ms=0, detached=True)
    check_operation(operation)
    denied: Denied | None = None
    for _ in range(ATTEMPTS_MAX):
        page = expect((yield Describe(namespace, path)), ClaimPage)
        lease = _find_lease(page, path, holder)
        if lease is not None:
            if lease.ttl_ms and not lease.detached:
                raise ClaimDenied(holder, "it ends when its client closes; use extend(), or acquire it as detached")
            held = yield from _renew(lease, ttl_ms, clock_ms())
            if held is not None and (data in (b"", lease.data) or (yield from _replace_data(lease, data))):
                return held
            denied = None
            continue  # the lease ended after the lookup
        result = yield operation
        if isinstance(result, ClaimStatus):
            return HeldLease(result.token, result.expires_at_ms)
        denied = expect(result, Denied)
        if denied.holder != holder or not denied.token:
            break  # otherwise the same holder acquired it after the lookup, so retry
    if denied is None:
        raise _contention_error(path)
    raise ClaimDenied(denied.holder, denied.reason)


def extend(
    namespace: str, path: tuple[str, ...], holder: str, ttl_ms: int, *, clock_ms: Callable[[], int]
) -> Steps[HeldLease]:
    """Extend the holder's lease to at least `ttl_ms` from now. Raise NotHeldError or ClaimDenied otherwise."""
    check_holder(holder)
    for _ in range(ATTEMPTS_MAX):
        lease = yield from check(namespace, path, holder)
        if (held := (yield from _renew(lease, ttl_ms, clock_ms()))) is not None:
            return held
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
            raise NotHeldError(f"{other.holder!r} holds {format_name(path)}, not {holder!r}")
        if not isinstance((yield Release(lease.token)), NotHeld):
            return True
    raise _contention_error(path)


def check(namespace: str, path: tuple[str, ...], holder: str) -> Steps[ClaimInfo]:
    """Return the holder's lease, or raise NotHeldError (Juju's Token.Check)."""
    check_holder(holder)
    page = expect((yield Describe(namespace, path)), ClaimPage)
    lease = _find_lease(page, path, holder)
    if lease is None:
        raise NotHeldError(f"{holder!r} does not hold {format_name(path)}")
    return lease
