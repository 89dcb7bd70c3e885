"""P5: tokens are raised to the wall clock only where a higher one may have been forgotten."""

from typing import TYPE_CHECKING

from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.commands import Upgrade
from lessor.core.wire.entries import Batch, Entry, Lead

from .base import Checker

if TYPE_CHECKING:
    from ..world import World


class RaisedTokens(Checker):
    """A server that raised its tokens at other times could overtake its successor, and small ones must stay small.

    `MonotonicTokens` notices if a raise is missing.
    """

    guarantee = "P5"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.last_token = 0
        self.may_raise = False

    def founded(self) -> None:
        header = self.world.referee.state.header
        self.last_token, self.may_raise = header.last_token, bool(self.world.replacement.backup)

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        referee = self.world.referee
        header = referee.state.header
        is_new_term = isinstance(entry, Lead) and entry.ballot == header.term
        is_upgrade = any(isinstance(each.command.operation, Upgrade) for each in referee.executions)
        is_alone = len(self.world.nodes) == 1
        self.may_raise |= (is_new_term or is_upgrade) and is_alone and header.version >= versions.CLOCK_TOKENS
        before, self.last_token = self.last_token, header.last_token
        if self.last_token == before:
            return
        issued = sum(event.kind in ("granted", "marked") for event in outcome.events)
        may_raise, self.may_raise = self.may_raise, False
        if self.last_token <= before + issued:
            return
        assert isinstance(entry, Batch)
        clock = entry.wall_ms * limits.RESTORE_COUNTER_PER_MS
        is_eligible = before >= limits.RESTORE_COUNTER_GAP and clock <= 2**52
        if not (may_raise and is_eligible and self.last_token <= clock + issued):
            raise self.fail(f"slot {slot} raised the tokens from {before} to {self.last_token}; its clock was {clock}")
        self.world.mark("the tokens of a single server raised" if is_alone else "the tokens of a cluster raised")
