"""Random histories of journals and lease states, and a simple reference model of the journal."""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    Cancel,
    Claim,
    CloseSession,
    Command,
    OpenSession,
    Operation,
    Ping,
    Release,
    Renew,
    derive_proof,
)
from lessor.core.wire.entries import Batch, Entry, Lead, NoOp
from lessor.core.wire.messages import (
    JournalPosition,
    Truncate,
    Vote,
    WritePeerPositions,
    WritePromise,
    WriteVote,
    WriteWatermark,
)
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import ClaimPhase, ClaimStatus, SessionOpened
from lessor.storage.directory import Identity
from lessor.storage.journal import JournalContents, JournalWrite

ALICE = Identity("lessor", 1, (1, 2, 3))
"""The node that owns the data directories of these tests."""


@dataclass
class ModelJournal:
    """A minimal reference model of the journal that applies each write in order."""

    promised: Ballot = NO_BALLOT
    votes: dict[int, Vote] = field(default_factory=dict)
    truncated_upto: int = 0
    watermark: tuple[Ballot, int] = (NO_BALLOT, 0)
    peer_positions: tuple[tuple[tuple[int, int], JournalPosition], ...] = ()

    def commit(self, writes: Sequence[JournalWrite]) -> None:
        for write in writes:
            match write:
                case WritePromise(ballot):
                    self.promised = ballot
                case WriteVote(vote):
                    self.votes[vote.slot] = vote
                case WriteWatermark(ballot, chosen_upto):
                    self.watermark = (ballot, chosen_upto)
                case Truncate(upto):
                    self.truncated_upto = max(self.truncated_upto, upto)
                    self.votes = {slot: vote for slot, vote in self.votes.items() if slot > upto}
                case WritePeerPositions(positions):
                    self.peer_positions = positions

    def load(self) -> JournalContents:
        votes = [self.votes[slot] for slot in sorted(self.votes)]
        return JournalContents(
            self.promised, votes, self.truncated_upto, self.watermark, peer_positions=self.peer_positions
        )


def journal_writes(rng: random.Random) -> Iterator[list[JournalWrite]]:
    """Yield an endless stream of acceptor-like write batches that add, overwrite and truncate votes."""
    ballot, slot, truncated = Ballot(1, 1), 0, 0
    while True:
        writes: list[JournalWrite] = []
        for _ in range(rng.choice((0, 1, 1, 1, 2, 5, 20))):
            roll = rng.random()
            if roll < 0.08:
                ballot = Ballot(ballot.counter + rng.randint(1, 3), rng.randint(1, 3))
                writes.append(WritePromise(ballot))
            elif roll < 0.2:
                writes.append(WriteWatermark(ballot, rng.randint(0, slot)))
            elif roll < 0.25 and slot > truncated:
                truncated = rng.randint(truncated, slot)
                writes.append(Truncate(truncated))
            elif roll < 0.27:
                positions = [
                    ((node, 11 * (node - 2)), JournalPosition(rng.randint(1, 9), rng.getrandbits(40)))
                    for node in (2, 3)
                ]
                writes.append(WritePeerPositions(tuple(positions)))
            elif roll < 0.35 and slot > truncated:
                writes.append(vote(rng.randint(truncated + 1, slot), ballot, random_bytes(rng)))
            else:
                slot += rng.choice((1, 1, 1, 1, 2))
                writes.append(vote(slot, ballot, random_bytes(rng)))
        yield writes


FIRST = Ballot(1, 1)


def vote(slot: int, ballot: Ballot = FIRST, entry: bytes = b"entry") -> WriteVote:
    return WriteVote(Vote(slot, ballot, entry))


def random_bytes(rng: random.Random) -> bytes:
    return rng.randbytes(rng.choice((0, 1, 50, 200, 200, 200, 3_000)))


@dataclass
class LeaseHistory:
    """A growing log of random but realistic commands, applied to `state`."""

    rng: random.Random
    state: StateMachine = field(default_factory=StateMachine)
    term: Ballot = NO_BALLOT
    elapsed_ms: int = 0
    number: int = 0
    sessions: list[int] = field(default_factory=list)
    claims: list[tuple[int, int]] = field(default_factory=list)
    """Session and number of each claim."""
    tokens: list[tuple[int, int]] = field(default_factory=list)
    """Session and token of each grant."""

    def continue_from(self, state: StateMachine) -> None:
        """Continue from an earlier state, as after a crash."""
        self.state, self.term = state, state.header.term
        self.elapsed_ms = state.header.clock_ms - state.header.base_ms

    def apply_some(self, entries: int) -> list[Entry]:
        """Apply this many more entries, and return them."""
        return [self.apply_one() for _ in range(entries)]

    def apply_one(self) -> Entry:
        entry = self.next_entry()
        outcome = self.state.apply(self.state.applied_upto + 1, entry)
        for tag, result in outcome.responses:
            match result:
                case SessionOpened(session, _):
                    self.sessions.append(session)
                case ClaimStatus(claim, phase, token, _, _):
                    self.claims.append((tag, claim))
                    if phase == ClaimPhase.HELD:
                        self.tokens.append((tag, token))
                case _:
                    pass
        return entry

    def next_entry(self) -> Entry:
        roll = self.rng.random()
        if self.term == NO_BALLOT or roll < 0.02:
            self.term = Ballot(self.term.counter + 1, self.rng.randint(1, 3))
            self.elapsed_ms = 0
            return Lead(self.term)
        if roll < 0.04:
            return NoOp()
        self.elapsed_ms += self.rng.choice((0, 1, 5, 50, 400))
        term = self.term
        if roll < 0.06:  # a batch from an old term, which has no effect
            term = Ballot(term.counter - 1, 1)
        commands = [self.next_command() for _ in range(self.rng.choice((0, 1, 2, 6)))]
        return Batch(term, self.elapsed_ms, tuple(map(encode, commands)))

    def next_command(self) -> Command:
        rng = self.rng
        roll = rng.random()
        if not self.sessions or roll < 0.06:
            key, text = rng.randbytes(16), rng.choice(("", "worker", "naïve\x00\n'\"", "日本"))
            return Command(0, 0, 0, 0, OpenSession(key, rng.choice((500, 2_000, 60_000)), text))
        session = rng.choice(self.sessions[-8:])
        operation: Operation
        if roll < 0.45 or not self.claims:
            operation = self.next_claim()
        elif roll < 0.55:
            session, claim = rng.choice(self.claims[-20:])
            operation = Cancel(claim)
        elif roll < 0.7 and self.tokens:
            session, token = rng.choice(self.tokens[-20:])
            operation = Renew(token, rng.choice((0, 100, 9_000)))
        elif roll < 0.85 and self.tokens:
            session, token = rng.choice(self.tokens[-20:])
            operation = Release(token)
        elif roll < 0.88:
            operation = CloseSession()
        else:
            operation = Ping(tuple(claim for owner, claim in self.claims[-5:] if owner == session))
        self.number += 1
        acked_below = max(0, self.number - rng.choice((0, 3, 40)))
        open_session = self.state.open_sessions.get(session)
        proof = derive_proof(open_session.record.key) if open_session is not None else 0
        return Command(session, session, self.number, acked_below, operation, proof=proof)

    def next_claim(self) -> Claim:
        rng = self.rng
        ttl_ms = rng.choice((0, 100, 1_000, 30_000))
        return Claim(
            namespace=rng.choice(("default", "ümlaut")),
            resources=(Resource((rng.choice(('a"b\\c', "nightly-report", "x", "日本", "🔒")),)),),
            holder=rng.choice(("alice", "bob:1")),
            data=rng.randbytes(rng.choice((0, 10, 3_000))),
            ttl_ms=ttl_ms,
            wait_ms=rng.choice((0, 500, FOREVER)),
            detached=bool(ttl_ms) and rng.random() < 0.3,
        )
