"""An election on slow disks and links finishes, although it outlasts every timeout of the followers (P12)."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any

import pytest

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.proposer import Proposer
from lessor.core.wire.messages import Tick
from lessor.core.wire.versions import LATEST

from ...support.tiers import mostly_slow

TICK_MS = 25
WATCH_MS = 15_000


class Election:
    """Proposers and acceptors with fixed delays and no randomness. Without learners, no slot is ever chosen."""

    def __init__(self, commits_ms: tuple[int, ...], round_trip_ms: int) -> None:
        members = tuple(range(1, len(commits_ms) + 1))
        self.commit_ms = dict(zip(members, commits_ms, strict=True))
        self.round_trip_ms = round_trip_ms
        self.proposers = {node: Proposer(node, members, NO_BALLOT, 0, LATEST) for node in members}
        self.acceptors = {node: Acceptor(node, members) for node in members}
        self.busy_until_ms = dict.fromkeys(members, 0)
        self.now_ms = 0
        self.in_transit: list[tuple[int, int, Address, Any]] = []
        self.sequence = count()

    def run_until(self, condition: Callable[[], Any], timeout_ms: int) -> None:
        end_ms = self.now_ms + timeout_ms
        while self.now_ms < end_ms and not condition():
            self.now_ms += TICK_MS
            while self.in_transit and self.in_transit[0][0] <= self.now_ms:
                self._deliver(*heappop(self.in_transit)[2:])
            for node, proposer in self.proposers.items():
                random = (node - 1) / len(self.proposers)  # the nodes time out in the order of their numbers
                self._send(node, proposer.step(Tick(self.now_ms, random)).sends, self.now_ms)

    def terms(self) -> list[Ballot]:
        return [proposer.ballot for proposer in self.proposers.values() if proposer.term is not None]

    def _deliver(self, to: Address, message: Any) -> None:
        node = to.node
        if to.role is Role.PROPOSER:
            self._send(node, self.proposers[node].step(message).sends, self.now_ms)
        elif to.role is Role.ACCEPTOR:
            effects = self.acceptors[node].step(message)
            commit_ms = self.commit_ms[node] if effects.writes else 0
            self.busy_until_ms[node] = max(self.busy_until_ms[node], self.now_ms) + commit_ms
            self._send(node, effects.sends, self.busy_until_ms[node])

    def _send(self, node: int, sends: list[Send], at_ms: int) -> None:
        for send in sends:
            assert isinstance(send.to, Address)
            delay_ms = 0 if send.to.node == node else self.round_trip_ms // 2
            heappush(self.in_transit, (at_ms + delay_ms, next(self.sequence), send.to, send.message))


@pytest.mark.parametrize("round_trip_ms", mostly_slow([0, 1_000]))
@pytest.mark.parametrize("commit_ms", mostly_slow([0, 200, 650, 1_000]))
@pytest.mark.parametrize("size", mostly_slow([3, 5]))
def test_p12_the_first_leader_stays_until_a_slot_can_be_chosen(size: int, commit_ms: int, round_trip_ms: int) -> None:
    election = Election((commit_ms,) * size, round_trip_ms)
    election.run_until(election.terms, WATCH_MS)
    (term,) = election.terms()
    assert election.now_ms <= 1_000 + 3 * round_trip_ms + 4 * commit_ms
    election.run_until(lambda: election.terms() != [term], 100 + round_trip_ms + 3 * commit_ms)
    assert election.terms() == [term]
    assert max(proposer.highest_ballot for proposer in election.proposers.values()) == term, "a rival is under way"
