"""P10: every queue, window and table has its limit, and ended claims leave nothing behind."""

from collections import Counter
from typing import TYPE_CHECKING, Any

from lessor.core import limits
from lessor.core.state.machine import Outcome
from lessor.core.wire.codec import dumps, encode, to_list
from lessor.core.wire.commands import CloseSession
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import Failed

from ..history import Verdict
from .base import Checker

if TYPE_CHECKING:
    from collections.abc import Sequence

    from lessor.core.effects import Send

    from ..client import SimClient
    from ..history import Op
    from ..node import Node
    from ..world import World

EMPTY_BYTES_MAX = 100
"""The size of a snapshot that contains only the header."""

MAX_APPLIED_PER_BATCH = 60
"""The slots a learner may apply before it reports them, with a margin that a leak would still exceed."""

COPIES_MAX = 4
"""Retries share a command, so these are different requests with one number, as from successive sessions."""

IN_DOUBT_US = 3_000_000
"""How long a request that was abandoned before the client's last response may remain in flight."""


class ResourceBounds(Checker):
    """Measures the tables of every role while a world runs, and checks that they are empty at its end."""

    guarantee = "P10"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self._last_response_us: dict[int, int] = {}
        self.in_doubt_us: dict[int, list[int]] = {}
        self._boots: dict[int, int] = {}  # of each node
        self._retaining: dict[int, None] = {}  # nodes that retain extra slots for a peer's catch-up

    def call_ended(self, op: "Op") -> None:
        """Track each client's last response and its abandoned calls, which stay in flight until they get a response."""
        in_doubt = self.in_doubt_us.setdefault(op.client, [])
        if op.verdict is Verdict.UNKNOWN:
            in_doubt.append(op.end_us)
        elif op.verdict is Verdict.DONE:
            self._last_response_us[op.client] = op.end_us
        since_us = self._last_response_us.get(op.client, 0) - IN_DOUBT_US
        self.in_doubt_us[op.client] = [end_us for end_us in in_doubt if end_us >= since_us]

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """Measure the replicated state."""
        state = self.world.referee.state
        claims, sessions = state.claims.by_number, state.open_sessions.by_number
        for_permits = sum(claim.wants_permit for claim in state.claims.by_number.values())
        self._check_limit("claims for permits", for_permits, limits.CLAIMS_MAX)
        self._check_limit("claims for leases", len(claims) - for_permits, limits.CLAIMS_MAX)
        self._check_limit("claims, with the reserve", len(claims), limits.CLAIMS_MAX * 6 // 5 + 4)
        self._check_limit("sessions", len(sessions), limits.SESSIONS_MAX)
        self._check_limit(
            "deadlines", len(state.deadlines), 2 * (len(claims) + len(sessions) + len(state.tombstones)) + 1000
        )
        # a name may stay closed, or be an unused semaphore
        others = len(state.tombstones) + len(state.semaphores.table)
        self._check_limit("queues", len(state.claims.queues), len(claims) + others)
        max_replies = max((len(session.replies) for session in sessions.values()), default=0)
        self._check_limit("stored responses", max_replies, limits.REPLIES_PER_SESSION_MAX)
        for claim in claims.values():
            if not claim.token and claim.session not in sessions:
                raise self.fail(f"claim {claim.claim} waits although its session has ended")
        swept = [sweep.session for sweep in self.world.ledger.backlog.sweeps]
        for command, (_, result) in zip(self.world.ledger.commands, outcome.responses, strict=False):
            if isinstance(result, Failed):
                continue
            is_left = command.session in sessions and command.session not in swept
            if isinstance(command.operation, CloseSession) and is_left:
                raise self.fail(f"session {command.session} was closed but still exists")

    def acceptor_sends(self, node: "Node", sends: "Sequence[Send]") -> None:
        """Measure an acceptor and the other roles of its node."""
        if not node.up:
            return
        acceptor, learner = node.acceptor, node.learner
        pending = node.gateway._term.pending.values()
        copies = Counter((request.connection.identity, request.number) for request in pending)
        self._check_limit("pending copies of a request", max(copies.values(), default=0), COPIES_MAX)
        unsaved = limits.SAVE_EVERY_SLOTS * limits.SAVE_LAG_FACTOR
        retained = limits.JOURNAL_RETAIN_SLOTS * 5 // 4 + unsaved + MAX_APPLIED_PER_BATCH
        if learner._log_retained_after or self._boots.get(node.number) != node.boot:
            self._retaining[node.number] = None  # slots retained before a restart are deleted at the next progress
            self._boots[node.number] = node.boot
        if len(acceptor.votes) <= retained:
            self._retaining.pop(node.number, None)
        elif node.number not in self._retaining:  # after a restart, votes that are not applied yet do not count
            applied = sum(slot <= acceptor.applied_upto for slot in acceptor.votes)
            self._check_limit(f"applied votes in the journal of node {node.number}", applied, retained)
        ahead = max(learner.watermark[1], self.world.referee.state.applied_upto) - learner.applied_upto + 20
        limit = ahead + len(acceptor.votes)
        self._check_limit("open votes", len(learner._accepted), limit)
        self._check_limit("counted slots", len(learner._accepted_by), limit)
        self._check_limit("chosen", len(learner._chosen), limit)

    def client_turn(self, client: "SimClient") -> None:
        """Measure a client."""
        protocol = client.protocol
        in_flight = len(protocol._requests.list_pending())
        if in_flight > 40:
            expected = len(client.app.open_calls) + len(protocol.leases)
            in_doubt = len(self.in_doubt_us.get(client.number, ()))
            self._check_limit(f"calls of client {client.number}", in_flight, 40 + 4 * expected + in_doubt)

    def finished(self) -> None:
        """Check that nothing is left when nothing is held or waiting."""
        for node in self.world.nodes.values():
            state = node.learner.state
            leftovers: dict[str, Any] = {
                "queues": state.claims.queues,
                "keys": state.open_sessions._by_key,
                "pools": state.tables["pools"].records(),
                "unresponsive sessions": state.open_sessions.unresponsive,
                "tokens": state.claims.by_token,
                "indexes of marks": state.marks.by_namespace or state.marks._by_claim,
            }
            for label, table in leftovers.items():
                if table:
                    raise self.fail(f"node {node.number} still has {label}: {table}")
            tombstones = state.tombstones.records()
            overdue = [
                record for record in tombstones if record.ended_at_ms + limits.TOMBSTONE_RETENTION_MS < state.clock_ms
            ]
            if overdue:
                raise self.fail(f"node {node.number} remembers too long: {overdue[0]}")
            tombstone_bytes = sum(len(dumps(to_list(record))) for record in tombstones)
            members = len(encode(state.header.members))
            self._check_limit(
                "bytes of an empty state", len(state.snapshot()) - tombstone_bytes - members, EMPTY_BYTES_MAX
            )

    def _check_limit(self, label: str, count: int, limit: int) -> None:
        if count > limit:
            raise self.fail(f"{count} {label}, more than {limit}")
