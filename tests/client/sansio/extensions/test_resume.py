"""Resuming a lease from its ticket, when something happens between the validation and the adoption (P3)."""

from lessor.client.errors import LeaseLost
from lessor.client.sansio.extensions.resume import LeaseResumer
from lessor.client.sansio.records import LeaseRecord, LeaseTerms
from lessor.client.states import LeaseState
from lessor.client.ticket import Ticket
from lessor.core.wire.commands import Release

from ....support.fake_service import FakeClient, Outcome, World, delivered
from ...fake_clients import finished

TTL_MS = 3_000


def start_resuming(world: World) -> tuple[FakeClient, LeaseRecord, Outcome]:
    """Return the successor of a dead owner, the lease, and an attempt whose adoption is lost until the world heals."""
    owner, successor = world.client(), world.client()
    lease = finished(world, owner.acquire("x", TTL_MS, detached=True)).lease
    owner.die()
    ticket = Ticket(lease.namespace, lease.path, lease.token, lease.claim, lease.ttl_ms, lease.holder, lease.detached)
    world.delivery = lambda hop: () if "Adopt(" in str(hop) else delivered(hop)
    deadline_ms = successor.now_ms + 60_000
    outcome = successor.begin(
        lambda done: LeaseResumer(successor.protocol, ticket, LeaseTerms(), on_done=done, deadline_ms=deadline_ms)
    )
    world.until(lambda: "Adopt(" in str(world.hops[-1]))
    return successor, lease, outcome


def test_a_lease_that_ends_after_its_validation_is_reported_as_lost() -> None:
    world = World()
    successor, lease, outcome = start_resuming(world)
    world.finish(world.client().call(Release(lease.token)))
    world.heal()
    assert isinstance(finished(world, outcome).value, LeaseLost)
    assert not successor.held_leases()


def test_a_lease_is_resumed_after_an_outage_that_is_longer_than_its_ttl() -> None:
    """The lease clock stood still, so the lease only looks expired to a request that was first sent before that."""
    world = World()
    successor, lease, outcome = start_resuming(world)
    world.depose()
    world.run(2 * TTL_MS)
    world.heal()
    assert finished(world, outcome).lease.token == lease.token
    assert successor.held_leases() == [outcome.lease]


def test_a_lease_that_is_adopted_while_the_client_closes_does_not_count_as_held() -> None:
    world = World()
    successor, _, outcome = start_resuming(world)
    world.heal()
    world.until(lambda: "Adopt(" in str(world.hops[-1]) and world.hops[-1].at == world.now > 100)
    world.finish(successor.close(), outcome)
    assert outcome.lease.state is LeaseState.RELEASED
    assert not successor.held_leases()
