"""Random clients, nodes and networks chosen by a seed; in the end nothing may be left (P3, P6, P8, P9, P10).

After each event, the world checks that leases counted as held are held, that ended ones are lost, and that definite
outcomes do not change. Packets are lost, delayed and reordered, but not repeated: a connection does not repeat them.
"""

import random
from collections.abc import Callable, Sequence

import pytest

from lessor.client.sansio.records import LeaseRecord

from ...support.fake_service import FakeClient, Hop, Outcome, World


class RandomRun:
    """A world and the requests of its users, chosen by a seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.world = World(self.rng.choice([1, 2, 3]))
        self.nodes = list(self.world.service.endpoints)
        self.waiting: list[tuple[FakeClient, Outcome]] = []
        self.world.delivery = self.random_network()
        for _ in range(3):
            self.world.client(session_timeout_ms=self.rng.choice([600, 3_000, 10_000]))

    def random_network(self) -> Callable[[Hop], Sequence[float]]:
        rng = self.rng
        loss, late, late_ms = rng.choice([0, 0.05, 0.2]), rng.choice([0, 0.05, 0.2]), rng.choice([30, 900, 5_000])

        def delivery(hop: Hop) -> Sequence[float]:
            draw = rng.random()
            return () if draw < loss else (float(rng.randrange(1, late_ms)),) if draw < loss + late else (1.0,)

        return delivery

    def step(self) -> None:
        """Do one random thing, as a user or to the service."""
        rng, world = self.rng, self.world
        client, node = rng.choice(world.clients), rng.choice(self.nodes)
        held = client.held_leases()
        match rng.randrange(14):
            case 0 | 1 | 2:
                timeout_ms = rng.choice([0, 0, 90, 900, 5_000])
                client.acquire(rng.choice("xy"), rng.choice([0, 150, 2_000]), timeout_ms, auto_renew=rng.random() < 0.7)
            case 3:
                self.waiting.append((client, client.acquire(rng.choice("xy"), rng.choice([0, 2_000]))))
            case 4 if self.waiting:
                waiter, outcome = self.waiting.pop(rng.randrange(len(self.waiting)))
                waiter.abandon(outcome)
            case 5 if held:
                client.release(rng.choice(held), within_ms=rng.choice([300, 10_000]))
            case 6 if held:
                client.renew(rng.choice(held), rng.choice([0, 100, 4_000]))
            case 7 if world.up:
                world.elect(rng.choice(sorted(world.up)), adopt=rng.random() < 0.5, notify=rng.random() < 0.7)
            case 8 if world.service.leader:
                world.service.commits_stalled = True
            case 9 if world.service.leader and world.service.commits_stalled:
                world.commit()
            case 10:
                client.lose_connection(node)
            case 11 if node in world.up:
                world.kill(node)
            case 11:
                world.restart(node)
                if not world.service.leader:
                    world.elect(node, adopt=rng.random() < 0.5)
            case 12 if rng.random() < 0.3:
                world.depose()
            case 12:
                world.pause_clock(500)
            case 13 if rng.random() < 0.3:
                world.unresponsive ^= {node}
            case _:
                pass
        world.run(rng.choice([0, 1, 2, 7, 60, 400]))


def run_random(seed: int) -> World:
    """Run one seed, then heal the network and release everything; nothing may be left."""
    run = RandomRun(seed)
    world = run.world
    for _ in range(60):
        run.step()
    world.heal()
    world.run(8_000)
    for client, outcome in run.waiting:
        client.abandon(outcome)
    for client in world.clients:
        for lease in client.held_leases():
            client.release(lease)
    world.run(20_000)
    assert world.claims() == [], world.format_trace()
    tokens = [outcome.lease.token for outcome in world.acquires if isinstance(outcome.value, LeaseRecord)]
    assert len(tokens) == len(set(tokens)), "each grant is handed to one caller"  # P5
    assert all(outcome.done or outcome.acquire.finished for outcome in world.acquires if outcome.acquire)
    return world


@pytest.mark.deep
def test_random_runs_keep_every_promise_and_leave_nothing_behind() -> None:
    seen: set[str] = set()
    for seed in range(20):
        try:
            world = run_random(seed)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        seen |= set(world.service.kinds)
        seen |= {lease.reason for client in world.clients for _, lease in client.changes}
        seen |= {f"{type(outcome.value).__name__} {outcome.definite_failure}" for outcome in world.acquires}
        seen |= {type(message).__name__ for hop in world.hops for message in hop.messages}
    assert seen >= {"granted", "queued", "cancelled", "renewed", "released", "expired", "session_expired"}
    assert seen >= {"it expired", "it expired before it could be renewed", "released"}
    assert seen >= {"LeaseRecord False", "Denied True", "AcquireTimeout True", "AcquireTimeout False"}
    assert seen >= {"Unavailable True", "Unavailable False", "Notice", "Redirect"}
