"""Helpers for tests with simulated clients in virtual time."""

from collections.abc import Sequence
from typing import Any

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core.wire.requests import Request

from ..support.fake_service import FakeClient, Hop, Outcome, World

TTL_MS = 9_000


def held(client: FakeClient, name: str = "x", ttl_ms: int = TTL_MS, **options: Any) -> LeaseRecord:
    """Acquire a free name and return the lease."""
    outcome = client.acquire(name, ttl_ms, **options)
    client.world.finish(outcome)
    assert client.holds(outcome.lease)
    return outcome.lease


def queued(client: FakeClient, **options: Any) -> Outcome:
    """Queue a client for a lease and return the pending outcome."""
    outcome = client.acquire(**options)
    client.world.run(20)
    assert not outcome.done
    return outcome


def disconnect(client: FakeClient, *, up: bool = True, down: bool = True) -> None:
    """Drop all packets from a client (`up`) or to it (`down`). Other clients are unaffected."""
    client.world.delivery = lambda hop: () if hop.client == client.number and (up if hop.up else down) else (1.0,)


def pause(client: FakeClient, ms: float) -> None:
    """Suspend a client's process. Packets that arrive in the meantime are delivered when it resumes."""
    world = client.world
    until = world.now + ms

    def later(hop: Hop) -> Sequence[float]:
        return (1.0,) if hop.client != client.number else (max(1.0, until - world.now),)

    world.delivery = later
    client.dead = True
    world.run(ms)
    client.dead = False
    world.heal()
    client.turn()


def states(client: FakeClient) -> list[LeaseState]:
    """Return the states of leases that a client has reported, in order."""
    return [state for _, _, state in client.states]


def first_reported_at(client: FakeClient, state: LeaseState) -> float:
    """Return the virtual time at which a client first reported this state."""
    local = next(at for at, _, item in client.states if item is state)
    return (local - client.offset_ms) / client.rate


def requests(hop: Hop, kind: type) -> bool:
    """Return whether a packet contains a request of this kind."""
    return hop.up and any(isinstance(item, Request) and isinstance(item.operation, kind) for item in hop.messages)


def has_no_orphans(world: World) -> bool:
    """Return whether the service eventually holds no orphaned state."""
    world.heal()
    world.run(40_000)
    return not world.leftovers()
