"""Election timeouts back off until a cluster with round trips of up to a second elects a leader, and grants."""

import os
from statistics import median

import pytest

from .checkers.catalogue import ALL
from .clock import MS
from .one_faulty import PATIENCE_MS, Asker, AskingClient
from .reading import reading_once
from .shrink import OFF
from .world import FIRST_CLIENT, World

SEEDS = range(1, 1 + int(os.environ.get("LESSOR_SLOW_SEEDS", "3")))
WITHIN_S = 30
HEALTHY = dict.fromkeys((*OFF, "members", "older_copy", "one_faulty", "wide", "hurried"), 0) | {"limits": ()}
PATIENT = {"session_timeout_ms": PATIENCE_MS, "request_timeout_ms": PATIENCE_MS}


def seconds_until_served(world: World, asker: Asker) -> tuple[float, float]:
    """Return how long it takes from now until a new leader has chosen a slot, and until it has granted a lease."""
    began_us, former = world.now_us, world.referee.state.header.term
    world.demand("a leader is elected", lambda: world.referee.state.header.term > former, PATIENCE_MS)
    elected_us, token = world.now_us, world.referee.state.header.last_token
    world.demand("a lease is granted", lambda: world.referee.state.header.last_token > token, PATIENCE_MS)
    granted_us = world.now_us
    world.demand("the client has it", lambda: asker.granted_us > granted_us, PATIENCE_MS)
    return (elected_us - began_us) / 1e6, (asker.granted_us - began_us) / 1e6


def start_and_failover(seed: int, nodes: int, round_trip_ms: int) -> tuple[float, ...]:
    """Return the times of `seconds_until_served` after the start, and after the leader's death."""
    network = {"nodes": nodes, "latency_us": round_trip_ms * MS // 2, "jitter_us": 5 * MS}
    world = World(seed, ALL, changes=HEALTHY | PATIENT | network)
    world.program = Asker
    with reading_once():
        world.mend()
        world.clients.append(AskingClient(world, FIRST_CLIENT))
        asker = world.clients[0].app
        assert isinstance(asker, Asker)
        asker.ask()
        first = seconds_until_served(world, asker)
        world.demand("a node leads", lambda: bool(world.leaders()), PATIENCE_MS)
        world.unseat(world.leaders()[0])
        return *first, *seconds_until_served(world, asker)


@pytest.mark.deep
@pytest.mark.parametrize("round_trip_ms", [700, 1000])
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_cluster_on_a_slow_network_elects_and_grants_also_after_its_leader_dies(
    nodes: int, round_trip_ms: int
) -> None:
    times = zip(*(start_and_failover(seed, nodes, round_trip_ms) for seed in SEEDS), strict=True)
    for what, seconds in zip(("elected", "granted", "elected again", "granted again"), times, strict=True):
        print(f"{what}: median {median(seconds):.1f} s, at most {max(seconds):.1f} s")
        assert max(seconds) < WITHIN_S
