"""Coverage goals for full-model worlds. A large swarm must reach all of them."""

from typing import TYPE_CHECKING, Any, Final

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import AttachSession, DropNamespace, Transact
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event
from lessor.core.wire.reasons import format_reason
from lessor.core.wire.resources import Mode
from lessor.core.wire.results import (
    OUT_OF_SEQUENCE,
    WRONG_KEY,
    Declined,
    Done,
    Failed,
    NotHeld,
    SessionOpened,
    VersionMismatch,
)

from ..checkers.base import Checker
from .checkers.view import View, slot_views

if TYPE_CHECKING:
    from ..world import World

FULL_MODEL_SOMETIMES: Final = (
    "a set that waited on two paths",
    "a claim made smaller",
    "a grant after a shrink",
    "a lease of a whole namespace",
    "readers side by side",
    "a semaphore that was full",
    "a grant that something below had kept waiting",
    "a lease broken",
    "a session ended by an operator",
    "a lease adopted",
    "a release that revealed a lease broken",
    "a release that revealed a lease taken over",
    "a lease held for as long as it may be",
    "an observer notified that its name is free",
    "an observer that saw the end",
    "a deadlock found",
    "a re-attach after a crash",
    "a session stolen",
    "a stolen session reported",
    "a request of a stolen session",
    "a request of an intruder",
    "a wrong key refused",
    "a re-attach out of sequence",
    "a pinned lease that outlived its time",
    "a session with a new key",
    "an old key refused",
    "a session with grace",
    "a ttl that the namespace gave",
    "a register written",
    "a register with another version",
    "an old token refused",
    "a transaction carried out",
    "a transaction declined",
    "a namespace dropped with claims in it",
    "a semaphore deleted while it was held",
    "a name that was closed for a while",
    "a closed name that opened to one who waited",
    "a lease inherited with its session",
)


class FullModelCoverage(Checker):
    """Records which of these states are reached. Never fails."""

    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.old_keys: dict[bytes, None] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        before, after = slot_views(self.world)
        for index, event in enumerate(outcome.events):
            self._mark_event(event, outcome.events[:index], before, after)
        was_closed = any(tombstone.closed_until_ms for tombstone in before.tombstones)
        if was_closed and not any(tombstone.closed_until_ms for tombstone in after.tombstones):
            granted = any(event.kind == "granted" and event.claim in before.claims for event in outcome.events)
            if granted and not any(event.kind in ("released", "cancelled", "timed_out") for event in outcome.events):
                self.world.mark("a closed name that opened to one who waited")
        for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=True):
            self._mark_result(command.operation, result, before)

    def _mark_event(self, event: Event, earlier: list[Event], before: View, after: View) -> None:
        mark = self.world.mark
        match event.kind:
            case "granted":
                self._mark_grant(event, earlier, before, after)
            case "broken":
                mark("a lease broken")
            case "adopted":
                mark("a lease adopted")
            case "cancelled" if format_reason(event) == "it is free":
                mark("an observer notified that its name is free")
            case "expired" if "as long as it may be" in format_reason(event):
                mark("a lease held for as long as it may be")
            case "expired" if "its last pin is gone" in format_reason(event):
                mark("an overdue lease that ended with its pin")
            case "semaphore_deleted" if any(other.kind == "broken" for other in earlier):
                mark("a semaphore deleted while it was held")
            case "session_expired":
                for other in after.claims.values():
                    old = before.claims.get(other.claim)
                    if old is not None and old.session == event.session and not other.ttl_ms and other.token:
                        mark("a pinned lease that outlived its session")
            case _:
                pass

    def _mark_grant(self, event: Event, earlier: list[Event], before: View, after: View) -> None:
        mark, waited, claim = self.world.mark, before.claims.get(event.claim), after.claims.get(event.claim)
        if any(other.kind == "amended" and other.claim != event.claim for other in earlier):
            mark("a grant after a shrink")
        if waited is not None and len(waited.resources) > 1:
            mark("a set that waited on two paths")
        if claim is None:
            return
        if any(resource.path == () for resource in claim.resources):
            mark("a lease of a whole namespace")
        others = [other for other in after.claims.values() if other.token and other.claim != claim.claim]
        for resource in claim.resources:
            others_hold = [held for other in others if other.namespace == claim.namespace for held in other.resources]
            if resource.mode == Mode.READ and any(held.path == resource.path for held in others_hold):
                mark("readers side by side")
            limit = after.limits.get((claim.namespace, resource.path), resource.limit)
            taken = sum(held.units for held in others_hold if held.path == resource.path) + resource.units
            if resource.mode == Mode.COUNT and taken == limit:
                mark("a semaphore that was full")
        if waited is not None and any(
            len(path) > len(resource.path) and path[: len(resource.path)] == resource.path
            for other in earlier
            if other.kind in ("released", "expired", "broken")
            for path in (other.path, *other.others)
            for resource in claim.resources
        ):
            mark("a grant that something below had kept waiting")

    def _mark_result(self, operation: Any, result: Any, before: View) -> None:
        mark = self.world.mark
        if isinstance(operation, AttachSession) and operation.new_key and isinstance(result, SessionOpened):
            self.old_keys[operation.key] = None
            mark("a session with a new key")
        elif isinstance(operation, AttachSession) and isinstance(result, Failed):
            if result.code == WRONG_KEY:
                mark("an old key refused" if operation.key in self.old_keys else "a wrong key refused")
            elif result.code == OUT_OF_SEQUENCE:
                mark("a re-attach out of sequence")
        elif isinstance(operation, DropNamespace) and isinstance(result, Done):
            if self.world.faults_enabled and any(other.namespace == operation.name for other in before.claims.values()):
                mark("a namespace dropped with claims in it")
        elif isinstance(result, VersionMismatch):
            mark("a register with another version")
        elif isinstance(result, NotHeld):
            mark("an old token refused")
        elif isinstance(operation, Transact) and isinstance(result, Declined):
            mark("a transaction declined")
