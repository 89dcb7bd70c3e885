"""Decides which acceptors get each `Accept` immediately, and which get it later as part of a batch.

A slot needs only a majority of the votes. The other followers get the same messages later and sync their journals once
for all of them. Paxos allows any delay, so this cannot affect safety.
"""

from .. import limits
from ..ballot import quorum
from ..effects import Address, Effects
from ..wire.messages import Accept
from ..wire.routing import to_acceptor


class FanOut:
    """The recipients of one term's `Accept`s.

    Until the first slot is chosen, every `Accept` goes to all acceptors immediately. After that, the majority that
    chose the last slot is preferred. A flush lets all followers vote on the slots that are still open, so a preferred
    follower that is slow or dead is soon replaced.
    """

    def __init__(self, node: int, peers: tuple[int, ...]) -> None:
        self._node, self._peers = node, peers
        self.everyone = _acceptors(*peers, node)
        """The leader's own acceptor comes last, so that its disk does not delay the packets."""
        self._preferred = self.everyone
        self._others: tuple[Address[Accept], ...] = ()
        self._voters: tuple[int, ...] = ()
        self._delayed: list[Accept] = []
        self._flush_at_ms = 0

    @property
    def due_ms(self) -> int | None:
        """When to call `flush`, or None if nothing is delayed. After an idle period, a flush is due at once."""
        return self._flush_at_ms if self._delayed else None

    def send(self, accept: Accept, effects: Effects) -> None:
        """Send `accept` to the preferred majority, and queue it for the other followers."""
        for acceptor in self._preferred:
            effects.send(acceptor, accept)
        if self._others:
            self._delayed.append(accept)

    def flush(self, now_ms: int, chosen_upto: int, effects: Effects) -> None:
        """Send the queued `Accept`s to the other followers."""
        if self._delayed:
            self._flush_at_ms = now_ms + limits.ACCEPT_DELAY_MS
            for delayed in self._delayed:
                accept = Accept(delayed.ballot, delayed.slot, delayed.entry, chosen_upto)
                for acceptor in self._others:
                    effects.send(acceptor, accept)
            self._delayed = []

    def prefer(self, voters: tuple[int, ...], now_ms: int, chosen_upto: int, effects: Effects) -> None:
        """Prefer the nodes whose votes chose the last slot. `voters` are in order of arrival."""
        if voters == self._voters:
            return
        self._voters = voters
        needed = quorum(len(self._peers) + 1) - 1
        fastest = [node for node in voters if node in self._peers][:needed]
        others = _acceptors(*[peer for peer in self._peers if peer not in fastest])
        if len(fastest) == needed and others != self._others:
            self.flush(now_ms, chosen_upto, effects)  # a newly preferred follower must not have a gap
            self._preferred, self._others = _acceptors(*fastest, self._node), others


def _acceptors(*nodes: int) -> tuple[Address[Accept], ...]:
    return tuple([to_acceptor(node) for node in nodes])
