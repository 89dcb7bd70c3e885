"""A batch job's backlog on a slow leader does not hold up another client's renewals.

The nodes are the production actors, and each request that a gateway reads costs its node virtual time.
"""

from itertools import count
from types import SimpleNamespace

import pytest

from lessor.client.sansio.protocol import Protocol
from lessor.core.effects import Role
from lessor.core.wire.commands import Claim
from lessor.core.wire.resources import Resource

from .actors.contract import ActorContract
from .actors.world import ShellNode, ShellWorld
from .application import NAMESPACE
from .checkers.internal_errors import NoInternalErrors
from .clock import MS
from .healthy import HealthyPhase
from .single_fault import TIMEOUT_MS, ProbeClient
from .test_slow_network import HEALTHY
from .world import override_limits

CLIENTS, TASKS = 8, 1_000
COMMIT_MS = 200


class SlowNode(ShellNode):
    def take_turn(self, role):
        before = self._count_requests()
        super().take_turn(role)
        if role is Role.GATEWAY and (work_us := (self._count_requests() - before) * self.world.request_us):
            self.pause(work_us)
            self.production._supervisor.loop.work_clock._total_ns += work_us * 1_000

    def _count_requests(self):
        return self.production.counters.counts.get("client_messages", 0) if self.production else 0


class BurstWorld(ShellWorld):
    """Runs a scenario on a healthy cluster, instead of faults."""

    request_us = 0

    def __init__(self, scenario):
        changes = HEALTHY | {"nodes": 3, "clients": 1, "duration_ms": 0, "longer_ms": 0, "jitter_us": 0}
        super().__init__(1, (ActorContract, NoInternalErrors), changes=changes | {"commit_us": 2 * MS})
        self._heal = lambda: scenario(self)

    def new_node(self, number, endpoints, *, joined):
        self.all_nodes.append(SlowNode(self, number, endpoints, joined=joined))
        return self.all_nodes[-1]


class JobClient(ProbeClient):
    """A client that locks a different name each time."""

    def __init__(self, world):
        self.numbers, self.leases, self.responses = count(), [], 0
        program, world.program = world.program, lambda client: SimpleNamespace(losses=0)
        super().__init__(world, world.last_connection + 200)
        world.program = program
        world.last_connection += 1

    def _new_protocol(self):
        return Protocol(
            [node.endpoint for node in self.world.nodes.values()],
            generate_key=lambda: self.world.rng.randbytes(16),
            session_timeout_ms=TIMEOUT_MS,
            random=self.world.random,
        )

    def acquire(self, on_granted):
        resource = Resource((f"row-{self.number}-{next(self.numbers)}",))
        claim = Claim(NAMESPACE, (resource,), "job", b"", TIMEOUT_MS, TIMEOUT_MS, False)
        self.protocol.now_ms = self.now_ms
        self.protocol.acquire(claim, on_done=lambda lease: self.world.call_at(self.world.now_us, on_granted, lease))
        self.wake()

    def release(self, lease):
        self.protocol.now_ms = self.now_ms
        self.protocol.release(lease, on_done=self._on_response, deadline_ms=self.now_ms + TIMEOUT_MS)
        self.wake()

    def renew(self, lease):
        self.protocol.now_ms = self.now_ms
        self.protocol.renew(lease, 0, on_done=self._on_response, deadline_ms=self.now_ms + TIMEOUT_MS)
        self.wake()

    def _on_response(self, _result):
        self.responses += 1


def measure_renewals_ms(phase, is_done):
    """Renew the short lease again and again until the job is done, and return the longest that it took."""
    world, client, waits_us = phase.world, phase.client, []
    ((_, lease),) = phase.loader.holding.values()
    while not is_done():
        started_us, results = world.now_us, []
        client.protocol.now_ms = client.now_ms
        client.protocol.renew(lease, 0, on_done=results.append, deadline_ms=client.now_ms + TIMEOUT_MS)
        client.wake()
        world.wait_until("the lease is renewed", results.__len__, TIMEOUT_MS)
        waits_us.append(world.now_us - started_us)
        assert not phase.loader.losses
    return max(waits_us) // MS


@pytest.mark.deep
def test_a_burst_of_claims_on_a_slow_processor_delays_a_renewal_by_a_few_turns():
    def scenario(world):
        phase, jobs = HealthyPhase(world), [JobClient(world) for _ in range(CLIENTS)]
        world.request_us = 500  # a quarter of a slow core; a full packet takes 128 ms
        for job in jobs * TASKS:
            job.acquire(job.release)
        waited_ms = measure_renewals_ms(phase, lambda: all(job.responses >= TASKS // 10 for job in jobs))
        assert waited_ms < 1_500, "reading the job's first requests takes 4 s"

    BurstWorld(scenario).run()


@pytest.mark.deep
@pytest.mark.parametrize("action", ["release", pytest.param("renew", marks=pytest.mark.deep)])
def test_a_burst_that_is_never_shed_delays_a_renewal_on_slow_disks_by_a_few_commits(action):
    def scenario(world):
        phase, jobs = HealthyPhase(world), [JobClient(world) for _ in range(2)]
        for job in jobs * 300:
            job.acquire(job.leases.append)
        world.wait_until("all are granted", lambda: all(len(job.leases) == 300 for job in jobs), TIMEOUT_MS)
        world.draw_commit_us = lambda: COMMIT_MS * MS
        with override_limits({"BATCH_COMMANDS_MAX": 20, "GATEWAY_IN_FLIGHT_MAX": 400}):  # at a 25th of the real scale
            for job in jobs:
                for lease in job.leases:
                    getattr(job, action)(lease)
            waited_ms = measure_renewals_ms(phase, lambda: all(job.responses == 300 for job in jobs))
        assert waited_ms < 5 * COMMIT_MS

    BurstWorld(scenario).run()
