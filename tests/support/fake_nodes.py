"""A fake cluster in virtual time: real gateways and a real state machine, with one log instead of consensus."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import ClientConnection, Send
from lessor.core.errors import Malformed
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.state.machine import StateMachine as State
from lessor.core.state.records import StateHeader
from lessor.core.wire import versions
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.messages import Applied, Leadership, Submit, Tick
from lessor.core.wire.requests import Rejected, Request
from lessor.transport.packets import BadMessage, decode_packet

IDENTITY = 7
"""The cluster ID."""


class Service:
    """One gateway per node and a shared log. The lease clock runs only while there is a leader."""

    def __init__(self, nodes: int, rate: float, version: int = versions.LATEST) -> None:
        self.header = StateHeader(version=version, cluster=IDENTITY)  # at the start of the log
        self.state = State(replace(self.header))
        self.rate = rate
        self.endpoints = {node: f"tcp://node{node}:7411" for node in range(1, nodes + 1)}
        self.gateways: dict[int, Gateway] = {}
        self.leader = 0
        self.ballot = NO_BALLOT
        self.commits_stalled = False
        self.busy_ms = 0  # see `Tick`
        self.pending: list[bytes] = []  # proposed but not yet committed
        self.reply: Callable[[int, Request], Any] = lambda node, request: None
        self.executed: dict[bytes, list[int]] = {}  # claim numbers created by each acquire, keyed by its data
        self.kinds: list[str] = []  # kinds of all events so far
        self.log: list[Entry] = []
        self._elapsed_ms = 0.0
        self._clock_read_at = 0.0
        self._paused_until = 0.0
        for node in self.endpoints:
            self.restart(node)

    def restart(self, node: int) -> None:
        self.gateways[node] = gateway = Gateway(NodeSettings(node, "fake", "0", self.endpoints))
        gateway.summary = replace(gateway.summary, version=self.header.version)
        if self.leader and self.leader != node:
            self.announce_leader(node, self.leader)

    def announce_leader(self, node: int, leader: int) -> list[Send]:
        """Notify a node that `leader` is the leader (0 for none), which redirects its in-flight requests."""
        role = "leader" if leader == node else "follower"
        return self.gateways[node].step(Leadership(role, self.ballot if leader else NO_BALLOT, leader)).sends

    # --- time --------------------------------------------------------------------------------------------------------

    def elapsed_ms(self, now: float) -> int:
        running_ms = max(0.0, now - max(self._clock_read_at, min(self._paused_until, now)))
        if self.leader:
            self._elapsed_ms += running_ms * self.rate
        self._clock_read_at = max(self._clock_read_at, now)
        return int(self._elapsed_ms)

    def clock_ms(self, now: float) -> int:
        """Return the lease clock value that a batch stamped now would carry."""
        return self.state.header.base_ms + self.elapsed_ms(now)

    def pause_clock(self, now: float, ms: float) -> None:
        """Pause the lease clock, as after a leader's stall."""
        self.elapsed_ms(now)
        self._paused_until = now + ms

    def due_in_ms(self, now: float) -> float | None:
        """Return the minimum time until the next deadline; None if there is none."""
        deadline_ms = self.state.next_deadline_ms()
        if not deadline_ms or not self.leader or self.commits_stalled:
            return None
        self.elapsed_ms(now)
        remaining_ms = deadline_ms - self.state.header.base_ms - self._elapsed_ms
        paused_ms = max(0.0, self._paused_until - now)
        return paused_ms + max(0.0, remaining_ms / self.rate)

    def replace(self, clock_ms: int, identity: int) -> None:
        """Turn into a different, empty cluster whose lease clock starts at `clock_ms`."""
        self.log, self.header = [], StateHeader(clock_ms=clock_ms, version=self.header.version, cluster=identity)
        self.restore(0)

    def restore(self, entries: int) -> None:
        """Roll all nodes back to the first `entries` log entries."""
        self.log = self.log[:entries]
        self.state = State(replace(self.header))
        for slot, entry in enumerate(self.log, 1):
            self.state.apply(slot, entry)
        self.ballot, self.leader, self.pending = Ballot(self.ballot.counter, 0), 0, []
        for node in self.endpoints:
            self.restart(node)

    # --- the log -----------------------------------------------------------------------------------------------------

    def elect(self, node: int, now: float, *, adopt: bool) -> None:
        """Elect `node`. The previous leader's pending proposals are committed if `adopt` is set, and lost otherwise."""
        if adopt and self.pending:
            self._apply(Batch(self.ballot, self.elapsed_ms(now), tuple(self.pending)))
        self.elapsed_ms(now)
        self.pending = []
        self.commits_stalled = False
        self.leader = node
        self.ballot = Ballot(self.ballot.counter + 1, node)
        self._elapsed_ms = 0.0
        self._paused_until = now
        self._apply(Lead(self.ballot))

    def depose(self, now: float) -> None:
        """Depose the leader, which pauses the lease clock."""
        self.elapsed_ms(now)
        self.leader = 0

    def commit(self, now: float) -> list[Send]:
        """Commit the pending proposals and anything that is due, and return the responses."""
        batch = Batch(self.ballot, self.elapsed_ms(now), tuple(self.pending))
        self.pending = []
        return self._apply(batch)

    def _apply(self, entry: Entry) -> list[Send]:
        self.log.append(entry)
        outcome = self.state.apply(self.state.applied_upto + 1, entry)
        self.kinds += [event.kind for event in outcome.events]
        for number in self.state.claims.changed:
            claim = self.state.claims.record(number)
            if claim is not None and number not in self.executed.setdefault(claim.data, []):
                self.executed[claim.data].append(number)
        self.state.claims.changed.clear()
        if not self.leader:
            return []
        header = self.state.header
        applied = Applied(
            self.ballot, header.clock_ms, tuple(outcome.responses), tuple(outcome.notices), header.cluster
        )
        return self.gateways[self.leader].step(applied).sends

    # --- requests ----------------------------------------------------------------------------------------------------

    def handle(self, node: int, connection: ClientConnection, frame: bytes, now: float) -> list[Send]:
        """Process a client's packet as the gateway actor would."""
        gateway = self.gateways[node]
        try:
            messages = decode_packet(frame)
        except Malformed as error:
            return [Send(connection, Rejected(0, str(error)[:1000]))]
        sends: list[Send] = []
        for message in messages:
            if isinstance(message, BadMessage):
                sends.append(Send(connection, Rejected(message.raw[2], message.error[:1000])))
                continue
            scripted = self.reply(node, message) if isinstance(message, Request) else None
            if scripted is not None:
                sends.append(Send(connection, scripted))
            else:
                sends += gateway.step(ClientMessage(connection, message)).sends
        return sends + self.tick(node, now)

    def tick(self, node: int, now: float) -> list[Send]:
        """Tick a gateway and commit its proposals."""
        sends: list[Send] = []
        for send in self.gateways[node].step(Tick(int(now), busy_ms=self.busy_ms)).sends:
            if not isinstance(send.message, Submit):
                sends.append(send)
            elif node == self.leader and send.message.ballot == self.ballot:
                self.pending += send.message.commands
        if self.pending and not self.commits_stalled:
            sends += self.commit(now)
        return sends
