"""P4: a successful claim or extension lasts at least its duration, counted from the start of the call."""

from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import LeaseState
from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.results import Renewed

from ..clock import MS
from ..history import Verdict
from .base import Checker

if TYPE_CHECKING:
    from ..history import Op
    from ..node import Node
    from ..world import World

ROUNDING_MS = 1
"""A clock with millisecond resolution can overstate an interval by up to 1 ms, so a lease may end that much early.
Clients subtract this from their deadlines."""

DRIFT = limits.CLOCK_RATE_DRIFT_PPM / 1_000_000


class MinimumDuration(Checker):
    """The lease clock never advances more than true time between two slots, and no grant expires early."""

    guarantee = "P4"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.ahead_ms = 0.0  # the least that the lease clock was ahead of true time after any slot
        self.safe_until_us: dict[int, int] = {}  # by token, in true time
        self.grants: dict[tuple[str, int], Op] = {}  # by holder and token; a copy of a checker shares its calls

    def applied(self, node: "Node", slot: int, entry: bytes) -> None:
        """No node's lease clock may be ahead of true time."""
        clock_ms = node.learner.state.clock_ms
        if clock_ms > self.world.now_us / MS * (1 + DRIFT):
            raise self.fail(f"the lease clock of node {node.number} is {clock_ms} ms")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Between any two time stamps, the lease clock must not advance more than true time."""
        world = self.world
        state = world.referee.state
        if isinstance(entry, Lead) and entry.ballot != state.header.term:
            # a `Lead` is proposed once all before it is chosen, so every later leader finds it and starts after it
            raise self.fail(f"the term of {entry.ballot} begins in slot {slot}, in that of {state.header.term}")
        if isinstance(entry, Batch) and entry.term == state.header.term:
            stamped_us = world.referee.stamped_us.get((slot, entry.term))
            if stamped_us is not None:
                ahead_ms = state.clock_ms - stamped_us / MS * (1 + DRIFT)
                if ahead_ms > self.ahead_ms + ROUNDING_MS:
                    raise self.fail(
                        f"the lease clock ran {ahead_ms - self.ahead_ms:.3f} ms more than true time by slot {slot}"
                    )
                self.ahead_ms = min(self.ahead_ms, ahead_ms)
        for event in outcome.events:
            until_us = 0 if world.ledger.owners.may_end_early(event) else self.safe_until_us.get(event.token, 0)
            if world.ledger.is_report(event):
                op = self.grants.get((event.holder, event.token))
                lease = op and op.result
                if lease and lease.state is not LeaseState.LOST and not world.ledger.grants[event.token].taken_over:
                    raise self.fail(f"token {event.token} was reported as lost, but is {lease.state} for its holder")
            elif event.kind == "expired" and event.token and world.now_us <= until_us - ROUNDING_MS * MS:
                early_ms = (until_us - world.now_us) / MS
                raise self.fail(f"token {event.token} expired {early_ms:.3f} ms before its time")

    def call_ended(self, op: "Op") -> None:
        """Record the earliest expiry that a successful call permits."""
        if isinstance(op.result, LeaseRecord):
            self.grants[op.result.holder, op.token] = op
        if (op.kind == "acquire" and op.verdict is Verdict.DONE and op.ttl_ms) or (
            op.kind == "renew" and isinstance(op.result, Renewed)
        ):
            self._record_deadline(op.token, op.start_us, op.ttl_ms)

    def _record_deadline(self, token: int, start_us: int, ttl_ms: int) -> None:
        until_us = start_us + int(ttl_ms * MS / (1 + DRIFT))
        self.safe_until_us[token] = max(self.safe_until_us.get(token, 0), until_us)
        grant = self.world.ledger.grants.get(token)
        ended_us = None if grant is None or grant.ending != "expired" or grant.died_us else grant.ended_us
        if ended_us is not None and ended_us <= until_us - ROUNDING_MS * MS:
            raise self.fail(f"token {token} had expired {(until_us - ended_us) / MS:.3f} ms before its time")
