"""Coverage goals ("sometimes" assertions): a swarm that misses one has tested less than it appears to."""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Send
from lessor.core.errors import LessorError
from lessor.core.paxos.proposer import Stage
from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Batch, Entry, Lead, Members, NoOp
from lessor.core.wire.messages import Accept, CatchUpFrom, Fetched, Prepare, Truncate
from lessor.core.wire.results import TOO_MANY, Failed

from .backlog import has_backlog, list_due
from .checkers.base import Checker
from .decoding import decode_cached
from .full_model.sometimes import FULL_MODEL_SOMETIMES
from .marks.sometimes import MARK_SOMETIMES
from .waiting.sometimes import WAITING_SOMETIMES

if TYPE_CHECKING:
    from .client import SimClient
    from .history import Op
    from .node import Node
    from .world import World

SOMETIMES: Final = (
    "a change of leader with slots open",
    "a no-op in a gap",
    "a straggler found and discarded",
    "two that believe to lead",
    "duelling candidates",
    "leases renewed together",
    "a lease skipped by a shared renewal",
    "a candidate that had to catch up first",
    "a node far behind that let the others stand",
    "catch-up by votes",
    "catch-up by a snapshot",
    "a journal truncated",
    "an expiry in the first batch of a leader",
    "a lease kept over three leaders",
    "a lease that outlived its session",
    "a session that expired",
    "a lease that expired",
    "a wait that timed out",
    "a turn that came in a longer queue",
    "a claim refused for lack of room",
    "a lease in jeopardy",
    "a lease called lost",
    "a client that lost a lease and got one again",
    "an acquire given up",
    "an old token used",
    "a ticket handed over",
    "a cached lease reused",
    "a client closed",
    "a retry that found its stored response",
    "a definite no",
    "an outcome not known",
    "an acquire of which nothing is known",
    "a release that certainly did not happen",
    "a release refused after an expiry",
    "a release refused by a new cluster",
    "a client notified that its node is no longer the leader",
    "a node stopped that had forgotten something",
    "a lease lost with its cluster",
    "a lease believed in too long by a slewed clock",
    "a change of members",
    "a change of members refused",
    "a majority in which a node has missed a change",
    "an endpoint taken over by a new node",
    "a second cluster that gave way",
    "an address repaired",
    "a lost directory repaired",
    "a grant at the baseline while a founder is absent",
    "a change of members while a founder is absent",
    "a directory lost while a founder is absent",
    "the latest version after a late founder has started",
    "the tokens of a single server raised",
    "a backlog of deadlines",
    "a backlog of claims to sweep",
    "a backlog of grants",
    "a backlog across a change of leader",
    "a backlog across a change of members",
    "a backlog across a restart",
    "a backlog across a snapshot",
    "a session directory",
    "a death reported",
    "a holder's death during an outage",
    "a dead client's lease freed",
    "a dead client's lease freed after its session",
    "a live client's bound lease renewed after its session",
)
"""A large swarm fails if it misses any of these."""

LARGE_SWARM: Final = 2000
"""Enough worlds to reach each state many times: the rarest appears in one world of a hundred."""

COMMON: Final = (
    "a change of leader with slots open",
    "catch-up by votes",
    "a journal truncated",
    "a lease that expired",
    "a claim refused for lack of room",
    "a lease in jeopardy",
    "a lease called lost",
    "an acquire given up",
    "a client closed",
    "a retry that found its stored response",
    "a definite no",
    "an outcome not known",
    "a lease broken",
    "an old token refused",
)
"""States that appear in at least one world of five."""

SMALL_SWARM: Final = 100
"""Enough worlds to reach every common state, so that a small swarm can fail, too."""

ALL_STATES: Final = (*SOMETIMES, *FULL_MODEL_SOMETIMES, *MARK_SOMETIMES, *WAITING_SOMETIMES)
"""All required states, including those of full-model worlds and of worlds with marks."""

RARE: Final = (
    "a cycle through a pool that is no deadlock",
    "a lease whose session an operator has ended",
    "a pinned lease that outlived its session",
    "an overdue lease that ended with its pin",
    "an overdue pinned lease that changed hands",
    "an older holder kept out by its token",
    "a mark restored from a backup",
    "the tokens of a cluster raised",
    "a refusal repeated by a client",
    "an early call that waits",  # only with `scheduled`; `test_jobs` requires it
    "a grant for a stalled event loop",  # only with `event_loops`; `test_event_loops` requires it
    # `test_refusals` requires the rest
    "a release that revealed a lease ended with its session",
    "a release that revealed a lease released",
    "a release refused after an own request",
    "a loss hidden by an ambiguous refusal",
)
"""Only a few of 2,000 worlds reach these, so they are not required. `python -m tests.sim --json` still counts them."""


def unreached(coverage: Counter[str]) -> list[str]:
    """Return the states that were not reached."""
    return [mark for mark in ALL_STATES if not coverage[mark]]


def missed(coverage: Counter[str], worlds: int) -> list[str]:
    """Return the states that this many worlds should have reached but did not."""
    return [mark for mark in unreached(coverage) if worlds >= (SMALL_SWARM if mark in COMMON else LARGE_SWARM)]


class Coverage(Checker):
    """Records which of these states are reached. Never fails."""

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.terms = 0
        self.batches_in_term = 0
        self.granted_in_term: dict[int, int] = {}
        self.lost: dict[int, None] = {}

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        mark = self.world.mark
        for send in sends:
            message = send.message
            if type(message) is Accept:
                if node.proposer.term and node.proposer.term.backlog and message.slot <= node.learner.applied_upto + 3:
                    entry = decode_cached(message.entry)
                    if isinstance(entry, NoOp):
                        mark("a no-op in a gap")
                    elif isinstance(entry, Batch) and entry.term != message.ballot:
                        mark("a change of leader with slots open")
            elif type(message) is Prepare:
                others = [other for other in self.world.nodes.values() if other is not node and other.up]
                if any(other.proposer.stage is Stage.CANDIDATE for other in others):
                    mark("duelling candidates")
                if len(self.world.leaders()) > 1:
                    mark("two that believe to lead")
                if any(other.proposer._abstention._yielded_after != NO_BALLOT for other in others):
                    mark("a node far behind that let the others stand")
            elif type(message) is CatchUpFrom:
                mark("a candidate that had to catch up first")

    def acceptor_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        for send in sends:
            message = send.message
            if type(message) is Fetched and message.votes:
                self.world.mark("catch-up by votes")

    def committed(self, node: "Node", writes: Sequence[Any]) -> None:
        if any(type(write) is Truncate for write in writes):
            self.world.mark("a journal truncated")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        mark, ledger = self.world.mark, self.world.ledger
        self._mark_backlog(entry)
        if isinstance(entry, Lead):
            self.terms += 1
            self.batches_in_term = 0
            return
        self.batches_in_term += isinstance(entry, Batch)
        if any(isinstance(result, Failed) and result.code == TOO_MANY for _, result in outcome.responses):
            mark("a claim refused for lack of room")
        for event in outcome.events:
            match event.kind:
                case "granted":
                    self.granted_in_term[event.token] = self.terms
                case "expired":
                    mark("a lease that expired")
                    if self.batches_in_term == 1 and self.terms > 1:
                        mark("an expiry in the first batch of a leader")
                case "timed_out":
                    mark("a wait that timed out")
                case "session_expired":
                    mark("a session that expired")
                    if any(grant.session == event.session for live in ledger.live.values() for grant in live.values()):
                        mark("a lease that outlived its session")
                case "released" | "renewed" if (
                    event.token and self.terms >= self.granted_in_term.get(event.token, 99) + 2
                ):
                    mark("a lease kept over three leaders")
                case _:
                    pass

    def _mark_backlog(self, entry: Entry) -> None:
        mark, state = self.world.mark, self.world.referee.state
        if not has_backlog(state):
            return
        if list_due(state, state.clock_ms):
            mark("a backlog of deadlines")
        if self.world.ledger.backlog.doomed:
            mark("a backlog of claims to sweep")
        if state.header.grant_from:
            mark("a backlog of grants")
        if isinstance(entry, Lead):
            mark("a backlog across a change of leader")
        elif isinstance(entry, Members):
            mark("a backlog across a change of members")

    def started(self, node: "Node") -> None:
        if has_backlog(node.learner.state):
            self.world.mark("a backlog across a restart")

    def call_ended(self, op: "Op") -> None:
        if op.kind != "acquire":
            return
        if op.token and op.client in self.lost:
            self.world.mark("a client that lost a lease and got one again")
        if isinstance(op.result, LessorError) and op.result.indefinite:
            self.world.mark("an acquire of which nothing is known")

    def client_turn(self, client: "SimClient") -> None:
        if client.app.losses:
            self.lost[client.number] = None
