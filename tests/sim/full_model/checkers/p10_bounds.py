"""P10 for the whole lease model: every record is held, waiting, pinned, written, created or recently ended."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry

from ...backlog import ENDINGS
from ...checkers.base import Checker
from .view import View, is_observer, slot_views

if TYPE_CHECKING:
    from ...world import World


class FullModelBounds(Checker):
    """Counts all records and walks through every queue."""

    guarantee = "P10"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.alive: dict[int, None] = {}
        self.semaphores: dict[tuple[str, tuple[str, ...]], None] = {}
        self.namespaces: dict[str, None] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Compare the existing records with the events so far."""
        _, view = slot_views(self.world)
        for event in outcome.events:
            match event.kind:
                case "queued" | "granted":
                    self.alive[event.claim] = None
                case "semaphore_created":
                    self.semaphores[event.namespace, event.path] = None
                case "semaphore_deleted":
                    del self.semaphores[event.namespace, event.path]
                case "namespace_created":
                    self.namespaces[event.namespace] = None
                case "namespace_dropped":
                    self.namespaces.pop(event.namespace, None)  # one that was never created can be dropped, too
                    self.semaphores = {key: None for key in self.semaphores if key[0] != event.namespace}
                case kind if kind in ENDINGS:
                    self.alive.pop(event.claim, None)
                case _:
                    pass
        self._check_equal(
            "claims", [record.claim for record in view.claims.values() if not is_observer(record)], self.alive
        )
        self._check_equal("semaphores", view.limits, self.semaphores)
        self._check_equal("namespaces", view.configs, self.namespaces)
        self._check_tombstones(view)
        self._check_queues(view)
        self._check_indexes(view)

    def _check_equal(self, label: str, actual: Any, expected: Any) -> None:
        if sorted(actual) != sorted(expected):
            raise self.fail(f"{label}: found {sorted(actual)}, expected {sorted(expected)}")

    def _check_tombstones(self, view: View) -> None:
        reopened = [tombstone for tombstone in view.tombstones if not tombstone.closed_until_ms]
        if len(reopened) > limits.TOMBSTONES_MAX:
            raise self.fail(f"{len(reopened)} ended leases are stored, more than {limits.TOMBSTONES_MAX}")
        for tombstone in view.tombstones:
            overdue = (
                not tombstone.closed_until_ms and tombstone.ended_at_ms + limits.TOMBSTONE_RETENTION_MS < view.clock_ms
            )
            if overdue and self.world.ledger.commands:  # the last batch has deleted old ones
                raise self.fail(f"{tombstone} is stored too long, at {view.clock_ms} ms")
            if 0 < tombstone.closed_until_ms <= view.clock_ms and not self.world.ledger.backlog.is_exhausted:
                raise self.fail(f"{tombstone} keeps its names closed, at {view.clock_ms} ms")

    def _check_queues(self, view: View) -> None:
        """Every claim must be in all of its queues and in no other, and the counts at each path must be correct."""
        expected: list[tuple[str, str, tuple[str, ...], int]] = []
        for claim in view.claims.values():
            kind = "observers" if is_observer(claim) else "held" if claim.token else "waiting"
            expected += [(claim.namespace, kind, resource.path, claim.claim) for resource in claim.resources]
        for tombstone in view.tombstones:
            if tombstone.closed_until_ms:
                expected += [
                    (tombstone.namespace, "held", resource.path, tombstone.claim) for resource in tombstone.resources
                ]
        queues = self.world.referee.state.claims.queues
        actual = [(namespace, *place) for namespace, queue in queues.items() for place in _list_places(queue)]
        self._check_equal("places in queues", actual, expected)
        for namespace, queue in queues.items():
            if queue.is_empty():
                raise self.fail(f"namespace {namespace!r} has empty queues")
            for path, node in _walk(queue._root, ()):
                below = [other for subpath, other in _walk(node, ()) if subpath]
                if path and not (node.held or node.waiting or node.observers or node.children):
                    raise self.fail(f"there is an empty queue for {path}")
                if node.below_held != sum(len(other.held) for other in below):
                    raise self.fail(f"{node.below_held} claims are counted as held below {path}")

    def _check_indexes(self, view: View) -> None:
        state = self.world.referee.state
        claims = state.claims
        self._check_equal("tokens", claims.by_token, [record.token for record in view.claims.values() if record.token])
        self._check_equal("tokens of claims", claims.tokens, [record.claim for record in view.held])
        pools = {(claim.namespace, claim.resources): None for claim in view.waiting if claim.claim in view.counts}
        stored = [(pool.namespace, pool.resources) for pool in state.tables["pools"].records()]
        self._check_equal("pools", [*map(str, stored)], [*map(str, pools)])
        chains = [number for chain in claims.by_task.values() for number in chain]
        self._check_equal(
            "claims of chains",
            chains,
            [record.claim for record in view.claims.values() if record.chain and record.session],
        )
        for session in state.open_sessions.in_order():
            number = session.record.session
            own = [record.claim for record in view.claims.values() if record.session == number]
            self._check_equal(f"claims of session {number}", session.claims, own)


def _list_places(queues: Any) -> Iterator[tuple[str, tuple[str, ...], int]]:
    for path, node in _walk(queues._root, ()):
        yield from ((kind, path, claim) for kind in ("held", "waiting", "observers") for claim in getattr(node, kind))
    for path in queues._pools._names if queues._pools else ():
        yield from (("waiting", path, claim) for queue in queues._pools.queues_on(path) for claim in queue)


def _walk(node: Any, path: tuple[str, ...]) -> "Iterator[tuple[tuple[str, ...], Any]]":
    yield path, node
    for segment, child in node.children.items():
        yield from _walk(child, (*path, segment))
