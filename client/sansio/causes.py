"""What a client knows about why it is kept waiting, for its warnings and errors."""

from collections.abc import Sequence
from typing import Final

from ...core.text import format_command, format_name
from ...core.value import value
from ...core.wire import causes
from ...core.wire.commands import ClaimRequest
from ...core.wire.requests import StatusResponse
from ...core.wire.resources import Resource, find_relative
from ...core.wire.results import Blockers, ClaimInfo
from .calls import NO_RESPONSE
from .redial import to_address
from .timers import Timers

DOWN_AFTER_MS: Final = 2_000
"""How long a node must keep failing before the verdict of the others on a key stands. Until then it may be far away,
or may accept the client's next service key."""

QUEUED: Final = "other claims are ahead of it"

NESTING_RULE: Final = "a path and the paths below it exclude each other"


@value
class WaitCause:
    """Why a claim is queued. The text is only for messages; decisions use the flags."""

    text: str
    is_block: bool = False
    """Whether the cause is a lock delay, a restore or a mark, rather than another client."""
    is_nested: bool = False
    """Whether the blocker holds or awaits a parent or a child of the requested path."""


class Failures:
    """The endpoints that have failed since they last responded, and since the leader last did."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self.since_ms: dict[str, int] = {}
        self._causes: dict[str, str] = {}
        self._refusals: dict[str, str] = {}  # why each node rejected this client's key

    def record(self, endpoint: str, cause: str = "", refusal: str = "") -> None:
        self.since_ms.setdefault(endpoint, self._timers.now_ms)
        if cause:
            self._causes[endpoint] = cause
        if refusal:
            self._refusals[endpoint] = refusal

    def forget(self, *endpoints: str) -> None:
        for endpoint in endpoints:
            for known in (self.since_ms, self._causes, self._refusals):
                known.pop(endpoint, None)

    def include_all(self, endpoints: Sequence[str], for_ms: int = 0) -> bool:
        """Return whether each endpoint has rejected the key, or has been failing for this long."""
        now_ms = self._timers.now_ms
        down = {endpoint for endpoint, since_ms in self.since_ms.items() if now_ms - since_ms >= for_ms}
        return down.union(self._refusals).issuperset(endpoints)

    def find_refusal(self, endpoints: Sequence[str], for_ms: int = 0) -> str:
        """Return why some nodes reject the client's key if none of the others is responding, and otherwise ""."""
        return next(iter(self._refusals.values())) if self._refusals and self.include_all(endpoints, for_ms) else ""

    def forget_refusals(self) -> None:
        self.forget(*self._refusals)

    def explain(self, reason: str) -> str:
        """Add one refusal to a reason, and each other cause with the endpoints that it applies to."""
        addresses: dict[str, set[str]] = {}
        for endpoint, cause in self._causes.items():
            if endpoint not in self._refusals:
                addresses.setdefault(cause, set()).add(to_address(endpoint))
        others = [f"{', '.join(sorted(group))}: {cause}" for cause, group in addresses.items()]
        reasons = [] if self._refusals and reason == NO_RESPONSE else [reason]  # a refusal is a response
        return "; ".join([*reasons, *list(self._refusals.values())[:1], *others])


def find_fault(status: StatusResponse) -> str:
    """Return what is wrong with the node itself, without its remedy, which may not suit the whole cluster."""
    return "; ".join([found.cause for found in status.conditions if found.node and found.level == "fault"][:1])


def describe_blockers(result: Blockers, claim: ClaimRequest, endpoints: Sequence[str]) -> WaitCause:
    """Return what keeps a claim in its queue. The text is empty if nothing does any longer."""
    kept = rule = ""
    for blocker in result.blockers:
        name = format_name(blocker.path)
        for tombstone in blocker.tombstones:
            if tombstone.cause == causes.RESTORED:
                path = blocker.path or claim.resources[0].path
                return WaitCause(explain_restore(claim.namespace, path, ",".join(endpoints)), is_block=True)
            return WaitCause(f"a lock delay blocks {name} since the lease of {tombstone.holder!r} ended", is_block=True)
        if blocker is result.blockers[0] and (relative := describe_relative(blocker.claims, claim.resources)):
            rule = f"; {NESTING_RULE}"
            if blocker.reason == "queued" and blocker.claims[0].pool_count <= 1:
                kept = f"{relative}, and "
        if blocker.reason == "capacity":
            return WaitCause(f"the semaphore {name} has {blocker.units} of its {blocker.limit} units in use")
        if blocker.reason == "rate_limit":
            return WaitCause(f"{blocker.units} of the {blocker.limit} permits of {name} are in use")
        if blocker.reason == "marked":
            show = format_command("show", blocker.path, namespace=claim.namespace, endpoints=",".join(endpoints))
            return WaitCause(f"{name} has a mark, which {blocker.claims[0].holder!r} set; see `{show}`", is_block=True)
        for other in blocker.claims:
            if other.token:
                pins = f", and pinned by {blocker.pins[0]!r}" if blocker.pins else ""
                text = f"{kept}{name} is held by {other.holder!r} (token {other.token}){pins}{rule}"
                return WaitCause(text, is_nested=bool(rule))
            if other.pool_count > 1 and not (kept or other.passed_over):
                kept = f"{name} is kept for {other.holder!r}, which needs {other.pool_count} names at once, and "
    return WaitCause(QUEUED if result.blockers else "")


def explain_restore(namespace: str, path: tuple[str, ...], endpoints: str) -> str:
    show = format_command("show", path, namespace=namespace, endpoints=endpoints)
    return f"after a restore, leases of the old cluster may still be held; see `{show}`"


def describe_relative(claims: Sequence[ClaimInfo], wanted: Sequence[Resource]) -> str:
    """Say which claim blocks the resources from above or below, or return "". Waiters count only if nobody holds."""
    for other in [each for each in claims if each.token] or claims:
        if not other.passed_over and (relative := find_relative(other.resources, wanted)):
            how = f"held by {other.holder!r} (token {other.token})" if other.token else f"awaited by {other.holder!r}"
            return f"{format_name(relative.path)} is {how}"
    return ""
