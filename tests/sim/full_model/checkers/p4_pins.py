"""P4 for pins: a pinned lease does not expire, whoever holds it; an overdue lease without a pin ends."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import Command, DropNamespace, Pin, Transact, Unpin
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import Done, Result, Transacted

from ...checkers.base import Checker
from .view import Deduplicator, PathKey, View, slot_views

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from ...world import World


class PinnedLeases(Checker):
    """Derives the expected pins from the requests and responses."""

    guarantee = "P4"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.deduplicator = Deduplicator()
        self.pins: dict[PathKey, dict[str, None]] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Follow the pins, and check every ended and every overdue lease."""
        before, after = slot_views(self.world)
        for command, result in self.deduplicator.executed(self.world.ledger.commands, outcome):
            for operation, step_result in _steps_with_results(command, result):
                self._track(operation, step_result)
        pins = {key: tuple(entities) for key, entities in self.pins.items() if entities}
        if pins != after.pins:
            raise self.fail(f"after slot {slot} the pins are {after.pins}, expected {pins}")
        self._check_expiries(outcome, before)
        for claim in after.claims.values():
            if claim.token and 0 < claim.ends_at_ms <= after.clock_ms:
                if not any((claim.namespace, resource.path) in after.pins for resource in claim.resources):
                    if self.world.ledger.backlog.is_exhausted:
                        continue
                    raise self.fail(f"claim {claim.claim} is overdue since {claim.ends_at_ms} ms without a pin")
                self.world.mark("a pinned lease that outlived its time")
                old = before.claims.get(claim.claim)
                if old is not None and claim.session and old.session != claim.session:
                    self.world.mark("an overdue pinned lease that changed hands")

    def _check_expiries(self, outcome: Outcome, before: View) -> None:
        """Replay the events in order: a lease must not expire while it is pinned, though its holder may give it up."""
        ledger = self.world.ledger
        pins = {key: dict.fromkeys(entities) for key, entities in before.pins.items()}
        for event in outcome.events:
            key, claim = (event.namespace, event.path), before.claims.get(event.claim)
            if event.kind == "pinned":
                pins.setdefault(key, {})[event.holder] = None
            elif event.kind == "unpinned":
                pins.get(key, {}).pop(event.holder, None)
            elif event.kind == "namespace_dropped":
                pins = {pinned: entities for pinned, entities in pins.items() if pinned[0] != event.namespace}
            elif event.kind == "expired" and claim is not None and claim.token and not ledger.is_report(event):
                for resource in claim.resources:
                    if pins.get((claim.namespace, resource.path)):
                        raise self.fail(f"claim {claim.claim} expired although {resource.path} is pinned")

    def _track(self, operation: object, step_result: Result) -> None:
        match operation:
            case Pin(namespace, path, entity) if isinstance(step_result, Done):
                self.pins.setdefault((namespace, path), {}).setdefault(entity)
            case Unpin(namespace, path, entity) if isinstance(step_result, Done):
                self.pins.get((namespace, path), {}).pop(entity, None)
            case DropNamespace(name) if isinstance(step_result, Done):
                self.pins = {key: entities for key, entities in self.pins.items() if key[0] != name}
            case _:
                pass


def _steps_with_results(command: Command, result: Result) -> "Iterator[tuple[Any, Any]]":
    if isinstance(command.operation, Transact) and isinstance(result, Transacted):
        yield from zip(command.operation.steps, result.results, strict=True)
    else:
        yield command.operation, result
