"""Helpers for tests with simulated clients in virtual time."""

from collections.abc import Sequence
from typing import Any

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core.wire.requests import Request

from ..support.fake_service import FakeClient, Hop, Outcome, World

TTL_MS = 9_000


def held(client: FakeClient, name: str = "x", ttl_ms: int = TTL_MS, **options: Any) -> LeaseRecord:
    """Let a client acquire a free name, and return the lease."""
    outcome = client.acquire(name, ttl_ms, **options)
    client.world.finish(outcome)
    assert client.holds(outcome.lease)
    return outcome.lease


def queued(client: FakeClient, **options: Any) -> Outcome:
    """Let a client wait for a lease, and return the outcome that will come."""
    outcome = client.acquire(**options)
    client.world.run(20)
    assert not outcome.done
    return outcome


def disconnect(client: FakeClient, *, up: bool = True, down: bool = True) -> None:
    """Lose all packets from a client (`up`) or to it (`down`). Other clients are not affected."""
    client.world.fate = lambda hop: () if hop.client == client.number and (up if hop.up else down) else (1.0,)


def pause(client: FakeClient, ms: float) -> None:
    """Stop the process of a client for some time. It reads the packets that arrive meanwhile afterwards."""
    world = client.world
    until = world.now + ms

    def later(hop: Hop) -> Sequence[float]:
        return (1.0,) if hop.client != client.number else (max(1.0, until - world.now),)

    world.fate = later
    client.dead = True
    world.run(ms)
    client.dead = False
    world.heal()
    client.turn()


def states(client: FakeClient) -> list[LeaseState]:
    """Return the states of leases that a client has reported, in order."""
    return [state for _, _, state in client.states]


def time_of(client: FakeClient, state: LeaseState) -> float:
    """Return when a client first reported this state, in the time of the world."""
    local = next(at for at, _, each in client.states if each is state)
    return (local - client.offset_ms) / client.rate


def requests(hop: Hop, kind: type) -> bool:
    """Return whether a packet contains a request of this kind."""
    return hop.up and any(isinstance(each, Request) and isinstance(each.operation, kind) for each in hop.messages)


def nothing_left(world: World) -> bool:
    """Return whether, after some time, the service stores nothing that no client knows of."""
    world.heal()
    world.run(40_000)
    return not world.leftovers()
