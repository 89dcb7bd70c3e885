"""Paxos ballot numbers.

Ballots are unique and totally ordered (Paxos Made Simple, §2.2). The upper half of the counter is the epoch, which
counts membership changes. Every ballot under a new membership is therefore higher than any under the old one, and
every vote and promise identifies the membership it belongs to.
"""

from typing import Final, NamedTuple

EPOCH_STEP: Final = 2**32
"""Counter values per epoch: enough for seven weeks at one election per millisecond."""


class Ballot(NamedTuple):
    """Ordered by counter, then by node, so no two nodes ever use the same ballot."""

    counter: int
    node: int

    @property
    def epoch(self) -> int:
        """The number of membership changes that preceded this ballot."""
        return self.counter // EPOCH_STEP

    def __str__(self) -> str:
        """Format as `counter.node`, or as `epoch:counter.node` after the first membership change."""
        epoch, counter = divmod(self.counter, EPOCH_STEP)
        return f"{epoch}:{counter}.{self.node}" if epoch else f"{counter}.{self.node}"


NO_BALLOT = Ballot(counter=0, node=0)
"""Lower than any ballot that a node can propose with."""


def first_ballot(epoch: int) -> Ballot:
    """Return a ballot below all those used in `epoch` and above all those used in earlier epochs."""
    return Ballot(epoch * EPOCH_STEP, 0)


def next_ballot(highest_ballot: Ballot, epoch: int, node: int) -> Ballot:
    """Return the ballot that `node` campaigns with in `epoch`, given the highest ballot it has seen."""
    last = highest_ballot if highest_ballot.epoch == epoch else first_ballot(epoch)
    return Ballot(last.counter + 1, node)


def quorum(cluster_size: int) -> int:
    """Return the size of a majority of `cluster_size` nodes. Any two majorities intersect.

    >>> [quorum(n) for n in (1, 2, 3, 4, 5)]
    [1, 2, 2, 3, 3]
    """
    return cluster_size // 2 + 1
