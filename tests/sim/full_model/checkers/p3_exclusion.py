"""P3 for the whole lease model: no two grants conflict, whatever their paths, modes and counts."""

from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import SessionOpened

from ...checkers.base import Checker
from .view import Held, View, are_exclusive, find_conflict, slot_views

if TYPE_CHECKING:
    from ...client import SimClient
    from ...world import World


class FullModelExclusion(Checker):
    """Compares all grants with each other and with the leases that clients consider held."""

    guarantee = "P3"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.granted: dict[int, tuple[str, tuple[Resource, ...]]] = {}
        self.attach: dict[int, int] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Check all grants after each slot that produced events."""
        _, view = slot_views(self.world)
        for _, result in outcome.responses:
            if isinstance(result, SessionOpened):
                self.attach[result.session] = result.attach
        if not outcome.events:
            return
        held = view.held
        problem = find_conflict(view, held)
        if problem:
            raise self.fail(f"after slot {slot} {problem}")
        for grant in held:
            if grant.token:
                self.granted[grant.token] = (grant.namespace, grant.resources)
        if any(event.kind == "granted" for event in outcome.events):
            self._check_client_views(view, [grant for grant in held if not grant.closed])

    def _check_client_views(self, view: View, held: list[Held]) -> None:
        """The previous holder's local deadline must have passed before the name is granted again."""
        live = {grant.token: None for grant in held}
        stale = [
            Held(f"client {client.number}, which still holds token {record.token},", *granted, record.token)
            for client in self.world.clients
            for record in client.protocol.leases.values()
            if record.token not in live
            and client.considers_held(record)
            and not self._is_exempt(client, record)
            and (granted := self.granted.get(record.token)) is not None
        ]
        problem = find_conflict(view, held + stale) if stale else ""
        if problem:
            raise self.fail(problem)

    def _is_exempt(self, client: "SimClient", record: LeaseRecord) -> bool:
        """Return whether another client has ended the lease or taken it over, which the holder may not know yet."""
        shared, grant = self.world.shared, self.world.ledger.grants.get(record.token)
        if grant is not None and (grant.ending == "broken" or record.token in shared.adopted):
            return True
        if self.attach.get(record.session, 0) > getattr(client.app, "attached", {}).get(record.session, 0):
            return True  # its session was taken over
        return grant is not None and grant.ending == "released" and record.token in self.world.released_by_others

    def client_turn(self, client: "SimClient") -> None:
        """After each turn of a client's engine, all its held leases must exist."""
        for record in client.protocol.leases.values():
            grant = self.world.ledger.grants.get(record.token)
            if grant is not None and grant.ended_us is None:
                continue
            if client.considers_held(record) and not self._is_exempt(client, record):
                ended = "was never granted" if grant is None else f"has ended ({grant.ending})"
                raise self.fail(f"client {client.number} holds token {record.token}, which {ended}")


class LockDelay(Checker):
    """After a lease expires or is broken, its names must not be granted until the namespace's lock delay has passed."""

    guarantee = "P3"
    full_model = True

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.closed: list[tuple[int, str, tuple[Resource, ...]]] = []

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Record closed names and compare them with the grants."""
        before, after = slot_views(self.world)
        # a claim that was shared or shrunk in the same slot ended with fewer resources than it had before
        amended = {event.claim for event in outcome.events if event.kind == "amended"}
        ended = {tombstone.claim: tombstone.resources for tombstone in after.tombstones if tombstone.claim in amended}
        altered: dict[str, None] = {}  # namespaces whose delay may have changed in this slot
        for event in outcome.events:
            claim = before.claims.get(event.claim)
            if event.kind == "namespace_altered":
                altered[event.namespace] = None
            elif event.namespace in altered and event.kind in ("expired", "broken"):
                continue
            elif event.kind in ("expired", "broken") and claim is not None and claim.token:
                # the namespace may be altered or dropped later in the same slot
                configs = [view.configs.get(event.namespace) for view in (before, after)]
                delay_ms = min(config.lock_delay_ms if config is not None else 0 for config in configs)
                if delay_ms:
                    self.world.mark("a name that was closed for a while")
                    resources = ended.get(event.claim, claim.resources)
                    self.closed.append((event.clock_ms + delay_ms, event.namespace, resources))
            elif event.kind == "granted" and event.claim in after.claims:
                self._check_open(event.clock_ms, event.namespace, after.claims[event.claim].resources)

    def _check_open(self, clock_ms: int, namespace: str, resources: tuple[Resource, ...]) -> None:
        self.closed = [entry for entry in self.closed if entry[0] > clock_ms]
        for until_ms, closed_namespace, closed_resources in self.closed:
            if closed_namespace == namespace and any(
                are_exclusive(ours, theirs) for ours in resources for theirs in closed_resources
            ):
                raise self.fail(f"{resources} is granted at {clock_ms} ms although it is closed until {until_ms} ms")
