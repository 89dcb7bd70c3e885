"""Copies of the lease state's records, and a naive reference implementation of the lease model's rules."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, fields, replace
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.records import ClaimRecord, PinRecord, RegisterRecord, SemaphoreRecord, TombstoneRecord
from lessor.core.wire.commands import ClaimAny, Command
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import Failed, Result
from lessor.core.wire.traits import IDEMPOTENT

if TYPE_CHECKING:
    from ...world import World


PathKey = tuple[str, tuple[str, ...]]
"""Namespace and path."""


_VALUES = {
    kind: attrgetter(*(each.name for each in fields(kind))) for kind in (ClaimRecord, TombstoneRecord, RegisterRecord)
}


def _copy[T: (ClaimRecord, TombstoneRecord, RegisterRecord)](record: T) -> T:
    """Return a copy of a record, in a fifth of the time of `copy.copy`."""
    return type(record)(*_VALUES[type(record)](record))


@dataclass(slots=True)
class Held:
    """Resources occupied by a grant, a lock delay, or a client that still considers a lease held."""

    description: str
    namespace: str
    resources: tuple[Resource, ...]
    token: int
    claim: int = 0
    closed: bool = False


@dataclass(slots=True)
class View:
    """Copies of all records after a slot."""

    clock_ms: int = 0
    claims: dict[int, ClaimRecord] = field(default_factory=dict)
    tombstones: list[TombstoneRecord] = field(default_factory=list)
    limits: dict[PathKey, int] = field(default_factory=dict)
    pins: dict[PathKey, tuple[str, ...]] = field(default_factory=dict)
    registers: dict[PathKey, RegisterRecord] = field(default_factory=dict)
    configs: dict[str, Any] = field(default_factory=dict)
    counts: dict[int, int] = field(default_factory=dict)
    """How many names each waiter for a pool needs. Its copy lists the whole pool, as its request did."""

    @classmethod
    def capture(cls, state: StateMachine) -> "View":
        """Copy the records of a state."""
        tables = state.tables
        semaphores: list[SemaphoreRecord] = tables["semaphores"].records()
        pins: list[PinRecord] = tables["pins"].records()
        return cls(
            state.clock_ms,
            {record.claim: _copy(record) for record in tables["claims"].records()},
            [_copy(record) for record in tables["lapses"].records()],
            {(record.namespace, record.path): record.limit for record in semaphores},
            {(record.namespace, record.path): record.entities for record in pins},
            {(record.namespace, record.path): _copy(record) for record in tables["registers"].records()},
            {record.name: record.config for record in tables["namespaces"].records()},
        )

    @property
    def held(self) -> list[Held]:
        """All grants, and all names that are closed by a lock delay."""
        grants = [
            Held(f"claim {claim.claim} of {claim.holder}", claim.namespace, claim.resources, claim.token, claim.claim)
            for claim in self.claims.values()
            if claim.token
        ]
        closed = [
            Held(
                f"a closed name (claim {tombstone.claim})",
                tombstone.namespace,
                tombstone.resources,
                tombstone.token,
                tombstone.claim,
                closed=True,
            )
            for tombstone in self.tombstones
            if tombstone.closed_until_ms
        ]
        return grants + closed

    @property
    def waiting(self) -> list[ClaimRecord]:
        """Claims waiting in a queue, in order of arrival."""
        return [claim for claim in self.claims.values() if not claim.token and not is_observer(claim)]

    @property
    def observers(self) -> list[ClaimRecord]:
        """Claims that only wait for others to end."""
        return [claim for claim in self.claims.values() if is_observer(claim)]


def is_observer(claim: ClaimRecord) -> bool:
    """Return whether a claim only observes."""
    return claim.resources[0].mode == Mode.OBSERVE


def paths_overlap(first: tuple[str, ...], second: tuple[str, ...]) -> bool:
    """Return whether one path equals the other or is a prefix of it."""
    shorter = min(len(first), len(second))
    return first[:shorter] == second[:shorter]


def are_exclusive(first: Resource, second: Resource) -> bool:
    """Return whether the two cannot be held together, however many units there are."""
    if not paths_overlap(first.path, second.path):
        return False
    if first.path == second.path:
        return Mode.WRITE in (first.mode, second.mode)
    return not (first.mode == second.mode == Mode.READ)


def claims_overlap(first: Any, second: Any) -> bool:
    """Return whether two claims have overlapping resources."""
    return first.namespace == second.namespace and any(
        paths_overlap(ours.path, theirs.path) for ours in first.resources for theirs in second.resources
    )


def units_taken(held: Iterable[Any], namespace: str, path: tuple[str, ...]) -> int:
    """Return the number of taken units of a path; each reader takes one."""
    return sum(
        resource.units
        for holder in held
        if holder.namespace == namespace
        for resource in holder.resources
        if resource.path == path and resource.mode != Mode.WRITE
    )


def unit_limit(view: View, held: Iterable[Any], namespace: str, path: tuple[str, ...]) -> int | None:
    """Return the number of units: from a created semaphore, or from the claims that hold some."""
    created = view.limits.get((namespace, path))
    if created is not None:
        return created
    declared = [
        resource.limit
        for holder in held
        if holder.namespace == namespace
        for resource in holder.resources
        if resource.path == path and resource.limit
    ]
    return min(declared, default=None)


def find_conflict(view: View, held: list[Held]) -> str:
    """Describe a conflict among the holders, or return "" if there is none."""
    for index, holder in enumerate(held):
        for other in held[index + 1 :]:
            if holder.namespace == other.namespace and any(
                are_exclusive(ours, theirs) for ours in holder.resources for theirs in other.resources
            ):
                return f"{holder.description} and {other.description} both hold what they cannot share"
    for holder in held:
        for resource in holder.resources:
            limit = unit_limit(view, held, holder.namespace, resource.path)
            taken = units_taken(held, holder.namespace, resource.path)
            if limit is not None and taken > limit:
                return f"{taken} units of {'/'.join(resource.path)!r} are held, but there are only {limit}"
    return ""


def find_blockers(view: View, claim: ClaimRecord) -> list[Held]:
    """Return what prevents a claim from being granted: conflicting holders and earlier waiters."""
    held = view.held
    blockers: list[Held] = []
    for other in held:
        if other.namespace != claim.namespace:
            continue
        if is_observer(claim):
            if claims_overlap(claim, other) and other.token <= claim.watermark:
                blockers.append(other)
        elif any(
            are_exclusive(ours, theirs) or _lacks_units(view, held, other, ours, theirs)
            for ours, theirs in _pairs(claim, other)
        ):
            blockers.append(other)
    if not is_observer(claim):
        blockers += [
            Held(f"claim {waiter.claim}", waiter.namespace, waiter.resources, 0, waiter.claim)
            for waiter in view.waiting
            if waiter.claim < claim.claim and claims_overlap(waiter, claim)
        ]
    return blockers


def list_choices(view: View, claim: ClaimRecord) -> tuple[int, list[list[Held]]]:
    """Return how many of its choices a waiter needs, and the blockers of each. Only a pool offers more than one."""
    if claim.claim not in view.counts:
        return 1, [find_blockers(view, claim)]
    choices = [find_blockers(view, replace(claim, resources=(name,))) for name in claim.resources]
    return view.counts[claim.claim], choices


def _pairs(first: Any, second: Any) -> Iterator[tuple[Resource, Resource]]:
    return ((ours, theirs) for ours in first.resources for theirs in second.resources)


def _lacks_units(view: View, held: list[Held], other: Held, ours: Resource, theirs: Resource) -> bool:
    """Return whether too few units of a path are left."""
    if ours.path != theirs.path:
        return False
    limit = view.limits.get((other.namespace, ours.path)) or ours.limit
    limit = limit or unit_limit(view, held, other.namespace, ours.path) or 0
    return bool(limit) and units_taken(held, other.namespace, ours.path) + ours.units > limit


def slot_views(world: "World") -> tuple[View, View]:
    """Return the records before and after the last applied slot; must be called after each slot."""
    upto = world.referee.state.applied_upto
    if world.shared.cached_views is None or world.shared.cached_views[0] != upto:
        before = world.shared.cached_views[2] if world.shared.cached_views is not None else View()
        after = View.capture(world.referee.state)
        for number, waiter in world.ledger.turns.waiters.items():
            if isinstance(waiter.request, ClaimAny) and number in after.claims:
                after.claims[number].resources, after.counts[number] = waiter.request.resources, waiter.request.count
        world.shared.cached_views = (upto, before, after)
    _, before, after = world.shared.cached_views
    return before, after


class Deduplicator:
    """Distinguishes executed commands from retries that only received a cached response."""

    def __init__(self) -> None:
        self._seen: dict[tuple[int, int], None] = {}

    def executed(self, commands: list[Command], outcome: Outcome) -> Iterator[tuple[Command, Result]]:
        """Yield each command that took effect in this slot with its result, in order."""
        for command, (_, result) in zip(commands, outcome.responses, strict=True):
            if isinstance(result, Failed):
                continue
            if not isinstance(command.operation, IDEMPOTENT):
                key = (command.session, command.number)
                if key in self._seen:
                    continue
                self._seen[key] = None
            yield command, result
