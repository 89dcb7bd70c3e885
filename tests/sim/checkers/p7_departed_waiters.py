"""P7: nobody waits a long TTL for a waiter that has gone."""

from typing import TYPE_CHECKING

from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import Renew
from lessor.core.wire.entries import Entry

from .base import Checker

if TYPE_CHECKING:
    from ..history import Op
    from ..world import World


class DepartedWaiters(Checker):
    """A long grant from the queue must not outlive its session unless the log shows that someone knew of it."""

    guarantee = "P7"
    full_model = False

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.long_acquires: dict[Op, None] = {}
        self.queued: dict[int, None] = {}  # their claims, if they had to wait and have not been renewed

    def call_started(self, op: "Op") -> None:
        if op.kind == "acquire" and op.ttl_ms > limits.UNCONFIRMED_TTL_MS_MAX:
            self.long_acquires[op] = None

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        world = self.world
        for event in outcome.events:
            if event.kind == "queued" and world.history.acquires.get(event.holder) in self.long_acquires:
                self.queued[event.claim] = None
        renewed = [command.operation.token for command in world.ledger.commands if type(command.operation) is Renew]
        for number in list(self.queued):
            claim = world.referee.state.claims.record(number)
            if claim is None or claim.token in renewed:
                del self.queued[number]
            elif not claim.session:
                raise self.fail(f"token {claim.token} has outlived the session of a waiter that never confirmed it")
