"""Checks that the history of every name is linearizable against a fenced lock, in one pass by tokens.

The model: a name is free, or held under a token larger than all before it. A grant makes a free name held; a release
or an expiry makes it free. Each call takes effect at one moment between its start and its end.
"""

from typing import TYPE_CHECKING

from lessor.core import limits
from lessor.core.wire.results import NotHeld, Released, Renewed

from ..clock import MS
from ..history import Op, Verdict
from .base import Checker
from .p4_duration import ROUNDING_MS

if TYPE_CHECKING:
    from ..world import World

DRIFT = limits.CLOCK_RATE_DRIFT_PPM / 1_000_000


class Linearizable(Checker):
    """Checks the clients' requests and responses after the run. The log says only which leases a death has ended."""

    guarantee = "linearizability"
    full_model = False

    def finished(self) -> None:
        # each cluster has its own history; check only the last one
        since_us = self.world.replacement.since_us
        ops = [op for op in self.world.history.ops if not (op.from_former_cluster or 0 < op.end_us < since_us)]
        # a client that never contacted the former cluster cannot recognize its tokens, and may release a new lease
        stale = [op for op in self.world.history.ops if op.from_former_cluster and op.kind == "release"]
        for name in dict.fromkeys(op.name for op in ops if op.kind == "acquire"):
            _Lock(self, name, [op for op in ops if op.name == name], stale).check()


class _Lock:
    """One name: its grants in token order, each at its earliest possible time."""

    def __init__(self, checker: Linearizable, name: str, ops: list[Op], stale: list[Op]) -> None:
        self.checker = checker
        self.name = name
        self.grants = sorted((op for op in ops if op.kind == "acquire" and op.token), key=lambda op: op.token)
        self.stale = stale
        self.by_token: dict[int, list[Op]] = {}
        for op in ops:
            if op.kind in ("release", "renew"):
                self.by_token.setdefault(op.token, []).append(op)

    def check(self) -> None:
        """Assign each grant and release its earliest possible time, which must not be after its call returned."""
        free_us = 0
        world: World = self.checker.world
        for grant in self.grants:
            taken_us = max(grant.start_us, free_us)
            if taken_us > grant.end_us:
                raise self.checker.fail(
                    f"{self.name!r}: {grant} cannot have been granted before {taken_us}, when the previous ones ended"
                )
            free_us = self._earliest_end(grant, taken_us, world)

    def _earliest_end(self, grant: Op, taken_us: int, world: "World") -> int:
        """Return the earliest possible end of the grant."""
        slack_us = ROUNDING_MS * MS
        related = self.by_token.get(grant.token, [])
        # it may end by any release (the client retries failed ones), with its session, or after a reported loss
        release_times = [op.start_us for op in related if op.kind == "release"]
        release_times += [op.start_us for op in self.stale if op.token == grant.token and op.result == Released()]
        release_times += [grant.lost_us] if grant.lost_us else []
        release_times += [
            op.start_us
            for op in world.history.ops
            if op.kind == "close" and op.client == grant.client and (op.end_us >= taken_us or _may_still_apply(op))
        ]
        if (claim := world.ledger.grants.get(grant.token)) and claim.died_us:  # a dead client cannot record its end
            release_times.append(claim.died_us)
        held_until_us = taken_us
        if grant.ttl_ms:
            held_until_us = grant.start_us + int(grant.ttl_ms * MS / (1 + DRIFT)) - slack_us
        for op in related:
            if op.kind == "renew" and isinstance(op.result, Renewed):
                held_until_us = max(held_until_us, op.start_us + int(op.ttl_ms * MS / (1 + DRIFT)) - slack_us)
        released_us = min((max(start_us, taken_us) for start_us in release_times), default=None)
        earliest_us = held_until_us if released_us is None else min(held_until_us, released_us)
        for op in related:
            # a success shows that it was held at least when that call started
            if isinstance(op.result, Renewed | Released):
                earliest_us = max(earliest_us, op.start_us)
            if isinstance(op.result, NotHeld) and op.end_us < taken_us:
                raise self.checker.fail(f"{self.name!r}: {op} was notified that it is not held, before it was")
        return max(earliest_us, taken_us)


def _may_still_apply(op: Op) -> bool:
    return op.verdict in (Verdict.PENDING, Verdict.UNKNOWN)
