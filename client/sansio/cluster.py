"""Which cluster it is whose answers a client gets: leases, tokens and the lease clock are of that one alone (P3).

The same addresses may lead to another cluster one day, or to the same one with old disks. So the client tells each node
that it can read which cluster an answer is from (`Announce`), and looks at the lease clock in every answer.

A connection may be made anew without notice, to a node that has heard no announcement. Its answers do not say whose
they are, and are not believed where that is known; but if they go on coming for requests that were never sent without
an announcement, then the cluster has no identity, and is another one.
"""

import enum
from collections.abc import Callable, Sequence
from typing import Final

from ...core.wire import versions
from ...core.wire.requests import Announce

UNKNOWN_KIND: Final = "unknown kind of message"
"""What a node of the first release says of an announcement, and of nothing else that a client sends."""

UNNAMED_MAX: Final = 30
"""So many answers in a row without an identity show that the cluster has none.

A node that can remember only a few clients may forget this one before it answers. All answers to one burst of requests
then come without an identity, so only those to requests that were sent after the last counted answer are counted.
"""


class Verdict(enum.Enum):
    """What to think of an answer."""

    OURS = ""
    UNSURE = "it does not say which cluster it is from"
    REPLACED = "the service was replaced by another cluster"
    RESTORED = "the service came back in an earlier state"


OURS: Final = Verdict.OURS


class Origin:
    """The cluster that is known, and the nodes that know that it is asked for."""

    def __init__(self) -> None:
        self.cluster = 0
        self._counted_at_ms = -1  # when the last of them came
        self._unnamed = 0  # answers in a row that did not say whose they are, though the node had been told
        self._told: set[str] = set()

    def greeting(self, endpoint: str) -> list[Announce]:
        """Return what the next packet to a node begins with."""
        return [] if endpoint in self._told else [Announce(versions.LATEST)]

    def told(self, endpoint: str) -> None:
        """Learn that a node has heard the announcement, or that it knows none."""
        self._told.add(endpoint)

    def tell_again(self, endpoint: str) -> None:
        """Announce the client once more: this may be a new connection, or the node may have forgotten it."""
        self._told.discard(endpoint)

    def judge(
        self, cluster: int, clock_ms: int, *, asked_at_ms: int, sent_ms: int, now_ms: int, announced: bool, leapt: bool
    ) -> Verdict:
        """Return what to think of an answer.

        Args:
            cluster: that it says it is from; 0 if it does not say it.
            clock_ms: the lease clock in it.
            asked_at_ms: the lease clock that was known when its request was first sent; no later one is lower.
            sent_ms: when its request was last sent.
            now_ms: when it came.
            announced: whether no sending of the request went without an announcement.
            leapt: whether the lease clock is further than it can be.
        """
        if cluster == self.cluster != 0 and clock_ms >= asked_at_ms:
            self._unnamed = 0
            return OURS
        if cluster and self.cluster not in (0, cluster):
            verdict = Verdict.REPLACED
        elif clock_ms < asked_at_ms:
            verdict = Verdict.RESTORED if cluster == self.cluster else Verdict.REPLACED
        elif self.cluster and not cluster:
            if announced and sent_ms > self._counted_at_ms:
                self._unnamed, self._counted_at_ms = self._unnamed + 1, now_ms
            verdict = Verdict.REPLACED if self._unnamed >= UNNAMED_MAX else Verdict.UNSURE
        elif not self.cluster and leapt:
            verdict = Verdict.REPLACED  # else it would be the same one, which was given an identity
        else:
            verdict = Verdict.OURS
        if verdict is not Verdict.UNSURE:
            self.cluster, self._unnamed = cluster, 0
        return verdict


class LeaderLocator:
    """Chooses the endpoint for the leader: a configured one that reaches it, or else the address in the redirect.

    Nodes know each other by addresses that may be unreachable from outside their network, as with containers that
    publish their ports. A redirect contains such an address, but the same node may respond at a configured endpoint.
    """

    def __init__(self, own: Sequence[str]) -> None:
        self._own = tuple(own)
        self._known: dict[int, str] = {}
        self._wanted = 0
        self._sent_to = ""  # where it is looked for now
        self._others: set[str] = set()  # endpoints that are not the wanted node, or are silent

    def is_own(self, endpoint: str) -> bool:
        """Return whether the user gave this endpoint."""
        return endpoint in self._own

    def of_leader(
        self,
        leader: int,
        named: str,
        told_by: str,
        *,
        is_broken: Callable[[str], bool],
        is_silent: Callable[[str], bool] = lambda _: False,
    ) -> str:
        """Return where to ask next, since the node at `told_by` says that `leader` leads, and names its address.

        Endpoints that were silent come last: each costs a long wait, and another one only a round trip.
        """
        if named in self._own:
            self._wanted = 0
            return named
        if leader == self._wanted and told_by == self._sent_to != named and told_by not in self._own:
            self._sent_to = named  # another node has moved to the leader's address, and knows better
            return named
        if leader != self._wanted:
            self._wanted, self._others = leader, set()
        self._others.add(told_by)
        if self._known.get(leader) in self._others:
            del self._known[leader]
        places = [self._known[leader]] if leader in self._known else []
        places += [endpoint for endpoint in self._own if endpoint not in self._others and not is_broken(endpoint)]
        if not places:
            self._others.clear()  # if it is not there either, the own ones have their turn again
            places = [named]
        self._sent_to = min(places, key=is_silent)  # the first of equals
        return self._sent_to

    def silent(self, endpoint: str) -> None:
        """Learn that nothing comes from `endpoint`: while a leader is looked for, the others have their turn first."""
        self._others.add(endpoint)

    def answered(self, endpoint: str) -> None:
        """Learn that the node at `endpoint` leads.

        If the leader was looked for elsewhere, this is another node, which was elected meanwhile.
        """
        if self._wanted and endpoint == self._sent_to:
            self._known[self._wanted] = endpoint
        self._wanted = 0
