"""An optional late phase: the leader of a healthy cluster is killed while claims are queued.

The notice that announces a grant to a waiter may be lost with the leader. The cluster then considers the lease held
while its client is unaware of it, so the queue can stall even after a new leader is elected.
"""

from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.resources import Resource

from .application import NAMESPACE, Application
from .clock import MS
from .single_fault import STEP_MS, TIMEOUT_MS, ProbeClient, is_settled

if TYPE_CHECKING:
    from .world import World

NAMES: Final = ("queue1", "queue2")
WAITERS: Final = 2
"""Waiters per name."""

GRANTS: Final = 3
"""Grants per name, both before and after the kill. Exceeds `WAITERS`, which proves that the queue has moved."""


class Contender(Application):
    """An application whose callers contend for a few locks."""

    done = False
    grants: dict[str, int]

    def _schedule_action(self) -> None:
        """Take no random actions."""

    def request_lease(self, name: str) -> None:
        """Wait for a lock."""
        client = self.client
        client.protocol.now_ms = client.now_ms
        op = self._begin("acquire", name, ttl_ms=TIMEOUT_MS)
        op.holder = f"c{client.number}#{op.number}"
        self.world.history.acquires[op.holder] = op
        claim = Claim(NAMESPACE, (Resource((name,)),), op.holder, b"", TIMEOUT_MS, FOREVER, detached=False)
        client.protocol.acquire(claim, on_done=lambda outcome: self._on_acquired(op, claim, outcome))
        client.wake()

    def _on_acquired(self, op: Any, claim: Claim, outcome: Any) -> None:
        super()._on_acquired(op, claim, outcome)
        if isinstance(outcome, LeaseRecord):
            self.grants[op.name] += 1
            self._schedule_release(0, outcome.token)
        if not self.done:
            self.world.call_at(self.world.now_us + int(2 * MS * self.world.random()), self.request_lease, op.name)


def kill_leader_with_waiters(world: "World") -> None:
    """Kill the leader at a random moment, and report to the checkers how long the queues stall."""
    world.wait_until("there is one leader and all logs are equal", lambda: is_settled(world), TIMEOUT_MS)
    # The session's pings would find a lost grant, so they must be rare.
    options, world.options = world.options, world.options.replace(session_timeout_ms=TIMEOUT_MS)
    program, world.program = world.program, Contender
    client = ProbeClient(world, world.clients[-1].number + 1)
    world.options, world.program = options, program
    world.clients.append(client)
    contender = client.app
    assert isinstance(contender, Contender)
    contender.grants = dict.fromkeys(NAMES, 0)
    for name in NAMES * WAITERS:
        contender.request_lease(name)

    def queues_have_moved() -> bool:
        return min(contender.grants.values()) >= GRANTS

    world.wait_until("the queues move", lambda: queues_have_moved() and bool(world.leaders()), TIMEOUT_MS)
    world.count_fault("a leader killed while claims wait")
    leader, killed_us = world.leaders()[0], world.now_us
    leader.crash()
    contender.grants = dict.fromkeys(NAMES, 0)
    while not queues_have_moved() and world.now_us < killed_us + TIMEOUT_MS * MS:
        world.run_until(world.now_us + STEP_MS * MS)
        for checker in world.hooks.unavailable:
            checker.unavailable(world.now_us - killed_us, f"claims wait, and the leader n{leader.number} is dead")
    contender.done = True
