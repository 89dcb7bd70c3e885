"""Which acceptors a leader sends an `Accept` to at once, and which get several of them together.

A slot needs the votes of a majority only. The other followers get the same messages later, and sync their journals once
for all of them. Paxos allows any delay, so this cannot affect safety.
"""

from .. import limits
from ..ballot import quorum
from ..effects import Address, Effects, Role
from ..wire.messages import Accept


class FanOut:
    """The recipients of one term's `Accept`s.

    The majority that has chosen the last slot gets the next one first. Slots that are still open when the others get
    theirs are a race between all followers, so one that is slow or dead soon loses its place.
    """

    def __init__(self, node: int, peers: tuple[int, ...]) -> None:
        """Send to all acceptors until a slot is chosen."""
        self._node, self._peers = node, peers
        self.everyone = _acceptors(*peers, node)
        """The leader's own comes last: its disk must not hold up the packets."""
        self._first = self.everyone
        self._later: tuple[Address, ...] = ()
        self._voters: tuple[int, ...] = ()
        self._delayed: list[Accept] = []
        self._flush_at_ms = 0

    @property
    def due_ms(self) -> int | None:
        """When to call `flush`, None if nothing is delayed. After a pause, that is at once."""
        return self._flush_at_ms if self._delayed else None

    def send(self, accept: Accept, effects: Effects) -> None:
        """Send to a majority."""
        for acceptor in self._first:
            effects.send(acceptor, accept)
        if self._later:
            self._delayed.append(accept)

    def flush(self, now_ms: int, chosen_upto: int, effects: Effects) -> None:
        """Send the other followers what they lack."""
        if self._delayed:
            self._flush_at_ms = now_ms + limits.ACCEPT_DELAY_MS
            for delayed in self._delayed:
                accept = Accept(delayed.ballot, delayed.slot, delayed.entry, chosen_upto)
                for acceptor in self._later:
                    effects.send(acceptor, accept)
            self._delayed = []

    def prefer(self, voters: tuple[int, ...], now_ms: int, chosen_upto: int, effects: Effects) -> None:
        """From now on, send first to the nodes whose votes have chosen a slot. They are in the order of arrival."""
        if voters == self._voters:
            return
        self._voters = voters
        needed = quorum(len(self._peers) + 1) - 1
        fastest = [node for node in voters if node in self._peers][:needed]
        later = _acceptors(*[peer for peer in self._peers if peer not in fastest])
        if len(fastest) == needed and later != self._later:
            self.flush(now_ms, chosen_upto, effects)  # a follower that moves up must not have a gap
            self._first, self._later = _acceptors(*fastest, self._node), later


def _acceptors(*nodes: int) -> tuple[Address, ...]:
    return tuple([Address(node, Role.ACCEPTOR) for node in nodes])
