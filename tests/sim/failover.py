"""A late phase of some worlds: all is healthy, claims wait in queues, and the leader is killed.

A grant to a waiting claim is announced by a notice, which may die with the leader. The lease is then held in the
service and unknown to its client, so the queue stands still although a new leader exists.
"""

from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.resources import Resource

from .application import NAMESPACE, Application
from .clock import MS
from .one_faulty import PATIENCE_MS, STEP_MS, AskingClient, is_settled

if TYPE_CHECKING:
    from .world import World

NAMES: Final = ("queue1", "queue2")
WAITERS: Final = 2
"""For each name."""

GRANTS: Final = 3
"""For each name, before and after the kill. One more than were in the queue, so it has really moved."""


class Contender(Application):
    """A program whose callers take turns at a few locks."""

    done = False
    grants: dict[str, int]

    def _think(self) -> None:
        """Do nothing by itself."""

    def ask(self, name: str) -> None:
        """Wait for a lock."""
        client = self.client
        client.protocol.now_ms = client.now_ms
        op = self._begin("acquire", name, ttl_ms=PATIENCE_MS)
        op.holder = f"c{client.number}#{op.number}"
        self.world.history.acquires[op.holder] = op
        claim = Claim(NAMESPACE, (Resource((name,)),), op.holder, b"", PATIENCE_MS, FOREVER, detached=False)
        client.protocol.acquire(claim, on_done=lambda outcome: self._acquired(op, claim, outcome))
        client.wake()

    def _acquired(self, op: Any, claim: Claim, outcome: Any) -> None:
        super()._acquired(op, claim, outcome)
        if isinstance(outcome, LeaseRecord):
            self.grants[op.name] += 1
            self._plan_release(0, outcome.token)
        if not self.done:
            self.world.at(self.world.now_us + int(2 * MS * self.world.random()), self.ask, op.name)


def kill_leader_with_waiters(world: "World") -> None:
    """Kill the leader at a random moment, and tell the checkers for how long a queue does not move."""
    world.demand("there is one leader and all logs are equal", lambda: is_settled(world), PATIENCE_MS)
    # The session's pings would find a lost grant, so they must be rare.
    options, world.options = world.options, world.options.changed(session_timeout_ms=PATIENCE_MS)
    program, world.program = world.program, Contender
    client = AskingClient(world, world.clients[-1].number + 1)
    world.options, world.program = options, program
    world.clients.append(client)
    contender = client.app
    assert isinstance(contender, Contender)
    contender.grants = dict.fromkeys(NAMES, 0)
    for name in NAMES * WAITERS:
        contender.ask(name)

    def queues_have_moved() -> bool:
        return min(contender.grants.values()) >= GRANTS

    world.demand("the queues move", lambda: queues_have_moved() and bool(world.leaders()), PATIENCE_MS)
    world.count_fault("a leader killed while claims wait")
    leader, killed_us = world.leaders()[0], world.now_us
    leader.crash()
    contender.grants = dict.fromkeys(NAMES, 0)
    while not queues_have_moved() and world.now_us < killed_us + PATIENCE_MS * MS:
        world.run_until(world.now_us + STEP_MS * MS)
        for checker in world.hooks.unserved:
            checker.unserved(world.now_us - killed_us, f"claims wait, and the leader n{leader.number} is dead")
    contender.done = True
