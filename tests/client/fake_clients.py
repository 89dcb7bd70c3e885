"""Common steps for the clients of `fake_service`."""

from typing import Any

from lessor.client.sansio.extensions.resume import LeaseResumer
from lessor.client.sansio.records import LeaseRecord, LeaseTerms
from lessor.client.ticket import Ticket

from ..support.fake_service import FakeClient, Outcome, World, delivered


def finished(world: World, outcome: Outcome) -> Outcome:
    world.finish(outcome)
    return outcome


def resume(client: FakeClient, lease: LeaseRecord) -> LeaseRecord:
    ticket = Ticket(lease.namespace, lease.path, lease.token, lease.claim, lease.ttl_ms, lease.holder, lease.detached)

    def start(done: Any) -> None:
        LeaseResumer(client.protocol, ticket, LeaseTerms(), on_done=done, deadline_ms=client.now_ms + 10_000)

    return finished(client.world, client.begin(start)).lease


def disconnect(world: World, *clients: FakeClient) -> None:
    """Cut the clients off for long enough to end a session with a timeout of one second."""
    numbers = [client.number for client in clients]
    world.delivery = lambda hop: () if hop.client in numbers else delivered(hop)
    world.run(2_000)
    world.heal()


def contacted(world: World, since: float = 0.0) -> list[int]:
    """Return the numbers of the nodes that were contacted, in order."""
    return [hop.node for hop in world.hops if hop.up and hop.at >= since]
